//! Calls the interpreter's bindings with generated input. `PROPTEST_CASES` makes the run longer.

#[path = "../../../../../tests/common/isolation.rs"]
mod isolation;

use std::cell::RefCell;
use std::io::{self, Write};

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::{Fixture, INVENTORY, Limits, Reply, SMALL};

/// Reports that `isolation` cannot create a namespace.
fn skip(reason: &str) {
    writeln!(io::stderr(), "skipped: {}: {reason}", test_name()).unwrap();
}

fn test_name() -> String {
    std::thread::current().name().unwrap().into()
}

fn cases(count: u32) -> ProptestConfig {
    let mut config = ProptestConfig::default();
    config.cases = config.cases.max(count);
    config.failure_persistence = None;
    config
}

#[test]
fn no_call_with_odd_arguments_breaks_or_changes_the_interpreter() {
    if !isolation::is_inside() {
        return isolation::run_inside();
    }
    let inventory = Fixture::new().text(INVENTORY);
    let names = inventory
        .lines()
        .filter_map(|line| Some(line.split_once(" function")?.0.to_owned()));
    let function = select(names.collect::<Vec<_>>());
    let constants = r#"nil true false 0 1 2 3 -1 0.5 0/0 1/0 -1/0 2^31 2^31-1 -2^31 2^63 -2^63 1e308 '' 'a' '1' '\0\255'
        'fail' 'map' 'stop' '%' '%s%99.99f%q' '(.-)%1' '[1,{"a":"\\ud83d"}]' ('a'):rep(9999) {} {3,2,1} {err='a'}
        '\146\129\161a\192\203' '\221\255\255\255\255' '>!4bi3Bc0sd' 'c2147483647'
        {[2^31]=1} {map=cycle} cycle _G string KEYS cjson.null getmetatable('') coroutine.create(echo) echo
        setmetatable({},{__index=error,__tostring=error,__call=echo,__mode='kv'}) unpack({},1,7990)"#;
    let constant = select(
        constants
            .split_whitespace()
            .map(String::from)
            .collect::<Vec<_>>(),
    );
    let value = prop_oneof![8 => constant, 1 => function.clone()].boxed();
    let call = |argument| {
        (function.clone(), vec(argument, 0..5)).prop_map(
            |(name, arguments): (String, Vec<String>)| {
                format!(
                    "select(2, pcall({}))",
                    [vec![name], arguments].concat().join(", ")
                )
            },
        )
    };
    let nested = call(prop_oneof![4 => value.clone(), 1 => call(value)].boxed());
    let without_addresses = |text: &str| -> Vec<String> {
        text.lines()
            .map(|line| line.split("0x").take(1).collect())
            .collect()
    };
    let fixture = RefCell::new(Fixture::new());
    proptest!(cases(400), |(calls in vec(nested, 1..20), memory in 0..1usize << 20)| {
        let mut fixture = fixture.borrow_mut();
        for call in calls {
            let source = format!("local cycle = {{}} cycle[1] = cycle local function echo(...) return ... end
                return {{{call}}}");
            if let Ok(Reply::Error(text, _)) = fixture.run(&source, Limits { memory, ..SMALL }) {
                prop_assert!(text.contains("user_script"), "{call}: {text}");
            }
        }
        prop_assert_eq!(without_addresses(&fixture.text(INVENTORY)), without_addresses(&inventory));
    });
}

/// Generates up to `most` of the pieces, which are separated by spaces, joined in any order.
fn joined(pieces: &'static str, most: usize) -> impl Strategy<Value = String> {
    vec(select(pieces.split(' ').collect::<Vec<_>>()), 0..=most).prop_map(|pieces| pieces.concat())
}

#[test]
fn valid_json_keeps_its_meaning_and_other_text_does_no_harm() {
    if !isolation::is_inside() {
        return isolation::run_inside();
    }
    let fixture = RefCell::new(Fixture::new());
    let pieces = r#"[1 ] { } {"a": , " " \ \n \u00e9 \ud83d \ude00 \u0 é / true null"#;
    proptest!(cases(1000), |(text in joined(pieces, 5), quote in "\"?")| {
        let (mut fixture, text) = (fixture.borrow_mut(), format!("{quote}{text}{quote}"));
        fixture.values = vec![text.clone().into()];
        let again = fixture.text("return cjson.encode(cjson.decode(ARGV[1]))");
        let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text).ok();
        prop_assert_eq!(parse(&again), parse(&text));
    });
}

#[test]
fn any_bytes_are_unpacked_or_refused_with_a_known_error() {
    if !isolation::is_inside() {
        return isolation::run_inside();
    }
    let fixture = RefCell::new(Fixture::new());
    let source = "local ok, problem = pcall(function() return cmsgpack.pack(nil, cmsgpack.unpack(ARGV[1])) end)
        assert(ok or problem:find('in input') or problem:find('table index'), problem)
        ok, problem = pcall(struct.unpack, ARGV[2], ARGV[1])
        assert(ok or problem:find('data') or problem:find('previous size'), problem)
        return 'known'";
    let byte = prop_oneof![0..4u8, 0x80..0xa4u8, 0xc0..0xe0u8, any::<u8>()];
    let options = "> < ! !2 x b B h H l L T i I3 i0 i32 c c0 c9 s f d";
    proptest!(cases(1000), |(bytes in vec(byte, 0..24), format in joined(options, 6))| {
        let mut fixture = fixture.borrow_mut();
        fixture.values = vec![bytes, format.into()];
        prop_assert_eq!(fixture.text(source), "known");
    });
}

#[test]
fn the_replaced_functions_agree_with_those_of_lua() {
    if !isolation::is_inside() {
        return isolation::run_inside();
    }
    let source = "
        local s, p, template, n, out = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4]), {}
        local function show(...)
            for i = 1, select('#', ...) do out[#out + 1] = tostring((select(i, ...))) end
            out[#out + 1] = ';'
            return (...)
        end
        show(pcall(string.find, s, p, n)) show(pcall(string.find, s, p, n, true)) show(pcall(string.match, s, p))
        show(pcall(string.gsub, s, p, template)) show(pcall(string.gsub, s, p, template, n))
        show(pcall(string.gsub, s, p, show, n)) show(s:rep(n))
        local matches = s:gmatch(p)
        for i = 1, 4 do if not show(pcall(matches)) then break end end
        if pcall(string.gsub, s, p, type) then show(pcall(string.gsub, s, p, {a = 1, b = false, [2] = {}})) end
        local list = {s:byte(1, -1)}
        show(table.remove(list, n)) table.insert(list, n, p) show(unpack(list, n - 2, 12))
        return table.concat(out, ' ')";
    let (fixture, lua) = (RefCell::new(Fixture::new()), mlua::Lua::new());
    let original = lua.load(source).into_function().unwrap();
    let subject = joined("a a a b b A 1 ( ) ] - % ^ \x0b \0 é", 8);
    let pieces = "a b . . * + - ? ^ $ ( ) () (.) (a*) (.-) [ ] [^ [a-b] [^a] % %% %a %A %c %d %l %p %s %u %W %x %z \
        %0 %1 %2 %b %b() %baa %f %f[%w] \0";
    let words = (
        subject,
        joined(pieces, 6),
        joined("x % %0 %1 %2", 3),
        -4..10i32,
    );
    proptest!(cases(3000), |((subject, pattern, template, number) in words)| {
        let (mut fixture, words) = (fixture.borrow_mut(), [subject, pattern, template, number.to_string()]);
        fixture.values = words.clone().map(String::into_bytes).into();
        lua.globals().set("ARGV", words).unwrap();
        let expected: mlua::LuaString = original.call(()).unwrap();
        prop_assert_eq!(fixture.text(source), expected.to_string_lossy());
    });
}
