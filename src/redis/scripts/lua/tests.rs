//! Tests the limits and the isolation of scripts. `tests/redis/scripts.txt` compares their replies with Valkey's.

mod fuzz;
mod garbage;
mod json;
mod msgpack;
mod structs;

use std::time::Duration;

use super::script::MAX_SOURCE_BYTES;
use super::{Arguments, Host, Interpreter, Limits, Script, Stopped};
use crate::redis::wire::arguments::integer;
use crate::redis::wire::reply::{OK, Reply, Resp};

const SMALL: Limits = Limits {
    time: Duration::MAX,
    steps: 100_000,
    memory: 1 << 20,
};
const PATIENT: Limits = Limits {
    steps: u64::MAX,
    ..SMALL
};
const LARGE: Limits = Limits {
    memory: 32 << 20,
    ..PATIENT
};

/// Returns the name and the value of everything in the globals and the libraries, one per line.
const INVENTORY: &str = "
    local lines = {}
    local function add(name, value) lines[#lines + 1] = name .. ' ' .. tostring(value) end
    for name, value in pairs(_G) do
        if type(value) ~= 'table' then
            add(name, value)
        elseif name ~= '_G' then
            assert(#value == 0 and getmetatable(value) or name == 'KEYS' or name == 'ARGV')
            for field, item in pairs(value) do
                assert(value[field] == item)
                add(name .. '.' .. field, field == 'call' and 'function' or item)
            end
        end
    end
    table.sort(lines)
    return table.concat(lines, '\\n')";

/// The ways to catch an error in `body`.
const CATCHERS: [&str; 8] = [
    "body()",
    "pcall(pcall, body)",
    "xpcall(body, function() while true do end end)",
    "xpcall(error, body)",
    "coroutine.resume(coroutine.create(body))",
    "pcall(coroutine.wrap(body))",
    "pcall(string.gsub, 'a', 'a', body)",
    "pcall(table.sort, {1, 2}, body)",
];

#[derive(Default)]
struct Recorder {
    commands: usize,
    messages: Vec<String>,
}

impl Host for Recorder {
    fn waiting_time(&self) -> Duration {
        Duration::ZERO
    }

    fn call(&mut self, words: &[&[u8]]) -> Option<Reply> {
        if words[0] == b"stop" {
            return None;
        }
        self.commands += 1;
        Some(match words[0] {
            b"fail" => Reply::failure("failed"),
            b"big" => {
                let length = words.get(1).map(|word| integer(word).unwrap());
                Reply::Bytes(vec![
                    self.commands as u8;
                    length.unwrap_or(2 << 20) as usize
                ])
            }
            b"map" => Reply::fields(vec![("a", Reply::text("b".into()))]),
            word => Reply::Array(vec![OK, Reply::Nil, Reply::Bytes(word.into())]),
        })
    }

    fn may_call(&self, words: &[&[u8]]) -> Option<bool> {
        match words {
            [b"get", key] => Some(*key != b"secret"),
            _ => None,
        }
    }

    fn log(&mut self, _: log::Level, message: String) {
        self.messages.push(message);
    }
}

struct Fixture {
    interpreter: Interpreter,
    host: Recorder,
    values: Vec<Vec<u8>>,
}

impl Fixture {
    fn new() -> Fixture {
        Fixture {
            interpreter: Interpreter::new().unwrap(),
            host: Recorder::default(),
            values: Vec::new(),
        }
    }

    fn run(&mut self, source: &str, limits: Limits) -> Result<Reply, Stopped> {
        let arguments = Arguments {
            keys: &[],
            values: &Vec::from_iter(self.values.iter().map(Vec::as_slice)),
            seed: 1,
            resp: Resp::Three,
        };
        let script = Script::new(source.as_bytes()).unwrap();
        let result = self
            .interpreter
            .run(&script, &arguments, limits, &mut self.host);
        assert!(self.interpreter.is_small(), "{source}");
        result
    }

    /// Returns the string or the error with which a script ends.
    fn text(&mut self, source: &str) -> String {
        match self.run(source, LARGE) {
            Ok(Reply::Bytes(bytes)) => String::from_utf8_lossy(&bytes).into(),
            Ok(Reply::Error(text, _)) => text.into(),
            other => panic!("{source}: {other:?}"),
        }
    }
}

fn assert_stopped(bodies: &[&str], limits: Limits, reason: Stopped) {
    let mut fixture = Fixture::new();
    for body in bodies {
        for catcher in CATCHERS {
            let source = format!("local function body() {body} end {catcher} redis.call('a')");
            assert_eq!(fixture.run(&source, limits), Err(reason), "{source}");
            assert_eq!(fixture.host.commands, 0, "{source}");
            assert_eq!(fixture.text("return ('a'):rep(2)"), "aa");
        }
    }
}

#[test]
fn no_script_outlasts_its_steps_or_its_time() {
    let bodies = [
        "while true do end",
        "return body()",
        "while true do pcall(body) end",
        "loadstring('while true do end')()",
        "string.find(('a'):rep(3000), '.-.-.-.-b')",
        "string.match(('a'):rep(60), ('a?'):rep(60) .. 'b')",
        "string.gsub(('('):rep(1e5), '%b()', '')",
        "for _ in ('a'):rep(3000):gfind('.*.*.*.*b') do end",
        "table.insert({}, -2^31, 1)",
        "table.insert({}, -1/0, 1)",
        "local t = {} for i = 1, 9 do t[i] = t end cmsgpack.pack(t)",
        r"cmsgpack.unpack('\223\255\255\255\255' .. ('\1'):rep(2e5))",
        "struct.size((' '):rep(2e5))",
        "struct.size('c' .. ('0'):rep(3e5) .. '1')",
    ];
    assert_stopped(&bodies, SMALL, Stopped::Time);
    let time = Duration::from_millis(1);
    assert_stopped(&bodies, Limits { time, ..LARGE }, Stopped::Time);
}

#[test]
fn no_script_outgrows_its_memory() {
    let bodies = [
        "local s = 'a' while true do s = s .. s end",
        "local t = {} while true do t = {t} end",
        "string.rep('ab', 2^62)",
        "string.gsub(('a'):rep(1e4), '.+', ('%0'):rep(1e4))",
        "string.find('a', ('.'):rep(1e5))",
        "local t = {('a'):rep(1e4)} for i = 1, 60 do t = {t, t} end cjson.encode(t)",
        "local t = {('a'):rep(1e4)} for i = 1, 15 do t = {t, t, t} end cmsgpack.pack(t)",
        "local s, t = ('1'):rep(1e4), {} for i = 1, 200 do t[i] = s end struct.pack(('s'):rep(200), unpack(t))",
        "local s, t = ('1'):rep(1e4), {} for i = 1, 200 do t[i] = s end redis.call(unpack(t))",
        "local s, t = ('1'):rep(1e4), {} for i = 1, 200 do t[i] = s end math.max(unpack(t))",
        "local f = loadstring((('local N = ... N()'):gsub('N', ('n'):rep(1e4)))) while true do pcall(f, bit.bor) end",
    ];
    assert_stopped(&bodies, PATIENT, Stopped::Memory);
}

#[test]
fn no_script_continues_after_the_host_has_stopped_it() {
    assert_stopped(
        &["redis.call('stop')", "redis.pcall('stop')"],
        SMALL,
        Stopped::ByHost,
    );
}

#[test]
fn arguments_and_replies_count_as_memory() {
    let mut fixture = Fixture::new();
    for table in [
        "{t, t}",
        "{map = {[t] = t}}",
        "{set = {[t] = 1, [{t}] = 1}}",
    ] {
        let source = format!("local t = 1 for i = 1, 60 do t = {table} end return t");
        assert_eq!(fixture.run(&source, PATIENT), Err(Stopped::Memory));
    }
    fixture.values = vec![vec![0; 8 << 20]];
    assert_eq!(fixture.run("return 1", PATIENT), Err(Stopped::Memory));
    assert_eq!(fixture.run("return 1", LARGE), Ok(Reply::Integer(1)));
}

#[test]
fn a_lack_of_memory_at_any_point_stops_a_script_and_never_changes_its_reply() {
    let source = "return {
        {pcall(redis.call, 'fail')}, redis.pcall('map', 1.5), {pcall(cjson.decode, '[{\"a\":1}]')},
        {pcall(string.match, 'abc', ('(.?)'):rep(30))}, {pcall(loadstring('return 1'))}, {pcall(bit.bor)},
        {coroutine.resume(coroutine.create(function(...) return bit.bor(...) end), ('a'):rep(99):byte(1, -1))},
        {pcall(cmsgpack.unpack, cmsgpack.pack({1, {a = 'b'}}, unpack({}, 1, 99)))}, {pcall(cmsgpack.unpack, 'a\\145')},
        {pcall(struct.unpack, 'Bc0s', struct.pack('Bc0s', 2, 'ab', 1.5))},
        {pcall(unpack, {}, 1, 300)}, {pcall(string.gsub, 'ab', '.', string.upper)}}";
    let expected = Fixture::new().run(source, LARGE);
    assert!(matches!(expected, Ok(Reply::Array(_))));
    for memory in (0..30_000).step_by(97) {
        let mut fixture = Fixture::new();
        fixture.run("collectgarbage()", LARGE).unwrap();
        let result = fixture.run(source, Limits { memory, ..LARGE });
        assert!(
            result == expected || result == Err(Stopped::Memory),
            "{memory}: {result:?}"
        );
        assert_eq!(fixture.run(source, LARGE), expected);
    }
}

#[test]
fn the_deepest_recursion_fits_the_stack_of_a_thread() {
    let mut fixture = Fixture::new();
    for catcher in CATCHERS.iter().filter(|catcher| !catcher.contains("while")) {
        let source = format!(
            "local cycle, tries = {{}}, 0 cycle.a = cycle
            local function body()
                {catcher} tries = tries + 1
                if tries > 4 then return end
                pcall(cjson.encode, cycle) pcall(cjson.decode, ('['):rep(9999)) loadstring(('('):rep(999))
                pcall(cmsgpack.pack, cycle) pcall(cmsgpack.unpack, ('\\145'):rep(1000))
            end
            pcall(body) cycle[1] = cycle return cycle"
        );
        let reply = fixture.run(&source, LARGE).unwrap();
        assert!(
            format!("{reply:?}").contains("reached lua stack limit"),
            "{catcher}: {reply:?}"
        );
    }
}

#[test]
fn the_known_memory_errors_of_lua_are_out_of_reach() {
    let mut fixture = Fixture::new();
    for range in ["0, 2^31 - 1", "-2^31, 2^31 - 1", "2^31, 2^32 - 1", "0/0, 1"] {
        assert!(
            fixture
                .text(&format!("unpack({{}}, {range})"))
                .contains("too many results")
        );
    }
    let parameters = "a, ".repeat(190);
    let source = format!("return coroutine.wrap(function({parameters}...) return 'ok', ... end)()");
    assert_eq!(fixture.text(&source), "ok");
    assert!(fixture.text("\x1bLua").contains("binary chunk"));
    assert!(
        fixture
            .text("assert(loadstring(string.dump(function() end)))")
            .contains("binary chunk")
    );
    assert!(
        fixture
            .text("assert(loadstring(('='):rep(2^18)))")
            .contains("too long")
    );
}

#[test]
fn a_protected_call_can_return_many_values() {
    let source = "return select('#', pcall(unpack, {}, 1, 99)) .. '', unpack({}, 1, 99)";
    assert_eq!(Fixture::new().text(source), "100");
}

#[test]
fn a_script_that_passes_too_many_values_is_stopped() {
    let bodies = [
        "local t = {} for i = 1, 7200 do t[i] = 'a' end redis.call('a', unpack(t))",
        r"cmsgpack.unpack(('\144'):rep(1e6))",
        r"cmsgpack.unpack(('\145'):rep(1001) .. '\1')",
        "local s = ('c'):rep(7201) struct.unpack(s, s)",
    ];
    assert_stopped(&bodies, LARGE, Stopped::Values);
}

#[test]
fn an_interpreter_survives_thousands_of_arguments() {
    let mut fixture = Fixture::new();
    let source = |count| {
        format!("local t = {{}} for i = 1, {count} do t[i] = 'a' end redis.call('a', unpack(t))")
    };
    for count in [7980, 7990] {
        assert_eq!(fixture.run(&source(count), LARGE), Err(Stopped::Values));
        assert_eq!(fixture.text("return redis.call('a')[3]"), "a");
    }
    // This is Lua's own limit, which Redis has too.
    assert!(fixture.text(&source(7999)).contains("too many results"));
    assert_eq!(fixture.text("return redis.call('a')[3]"), "a");
}

#[test]
fn a_long_script_is_compiled_only_if_there_is_time() {
    let (mut fixture, source) = (Fixture::new(), " ".repeat(MAX_SOURCE_BYTES));
    let time = Duration::from_millis(500);
    assert_eq!(
        fixture.run(&source, Limits { time, ..LARGE }),
        Err(Stopped::Time)
    );
    assert_eq!(fixture.run(&source, LARGE), Ok(Reply::Nil));
    assert!(Script::new((source + " ").as_bytes()).is_err());
}

#[test]
fn the_cache_of_compiled_scripts_is_bounded() {
    let mut interpreter = Interpreter::new().unwrap();
    for number in 0..600 {
        let script = Script::new(format!("return {number}").as_bytes()).unwrap();
        interpreter.compile(&script).unwrap();
        assert!(interpreter.is_small());
    }
}

#[test]
fn a_shebang_is_checked_and_counts_as_a_line() {
    assert!(
        Script::new(b"#!lua flags=allow-oom,no-writes\n")
            .unwrap()
            .is_read_only
    );
    assert!(!Script::new(b"#!lua flags=\n").unwrap().is_read_only);
    for source in ["#!lua", "#!js\n", "#!lua a=b\n", "#!lua flags=a\n"] {
        assert!(Script::new(source.as_bytes()).is_err());
    }
    assert!(Fixture::new().text("#!lua\nerror()").ends_with(":2."));
}

#[test]
fn files_environments_and_finalizers_do_not_exist() {
    let mut fixture = Fixture::new();
    for name in
        "io debug package require dofile loadfile load print getfenv setfenv newproxy".split(' ')
    {
        assert!(
            fixture
                .text(&format!("loadstring('return {name}')()"))
                .contains("nonexistent global")
        );
    }
}

#[test]
fn no_shared_table_can_be_changed() {
    let mut fixture = Fixture::new();
    let tables = [
        "_G",
        "redis",
        "cmsgpack",
        "struct",
        "getmetatable(_G)",
        "getmetatable('')",
        "getmetatable('').__index",
        "select(2, pairs(math))",
        "rawget(_G, 'table')",
    ];
    let changes = [
        "t.call = 1",
        "rawset(t, 1, 1)",
        "table.insert(t, 1)",
        "table.insert(t, 1, 1)",
        "setmetatable(t, nil)",
        "setmetatable({}, {__newindex = t}).a = 1",
    ];
    for table in tables {
        for change in changes {
            let source = format!("local t = {table} {change}");
            assert!(fixture.text(&source).contains("readonly table"), "{source}");
        }
    }
}

#[test]
fn settings_and_random_numbers_start_afresh_in_each_run() {
    let source = "local seen = {math.random(1e9), true, cjson.encode({{}}), #KEYS, collectgarbage('setpause', 1)}
        if ARGV[1] then math.randomseed(7) redis.setresp(3) cjson.encode_max_depth(1) KEYS[1] = 1 end
        return seen";
    let mut fixture = Fixture::new();
    let first = fixture.run(source, SMALL);
    fixture.values.push(Vec::new());
    assert_ne!(fixture.run(source, SMALL), first);
    fixture.values.clear();
    assert_eq!(fixture.run(source, SMALL), first);
}

#[test]
fn a_log_message_is_one_short_line() {
    let mut fixture = Fixture::new();
    fixture
        .run(
            "redis.log(3, 'a\\nb', 1) redis.log(0, ('x'):rep(1e4), 'y')",
            SMALL,
        )
        .unwrap();
    assert_eq!(fixture.host.messages, ["a b 1", &"x".repeat(1024)]);
}

#[test]
fn a_script_can_ask_for_its_rights_without_running_a_command() {
    let mut fixture = Fixture::new();
    for (words, expected) in [
        ("'get', 1", "true"),
        ("'get', 'secret'", "false"),
        ("'other'", "ERR Invalid command passed"),
        ("", "ERR Please specify at least one argument"),
        ("'get', {}", "ERR Command arguments must be strings"),
    ] {
        let text = fixture.text(&format!("return tostring(redis.acl_check_cmd({words}))"));
        assert!(text.starts_with(expected), "{words}: {text}");
    }
    assert_eq!(fixture.host.commands, 0);
}
