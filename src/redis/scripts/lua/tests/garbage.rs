//! Tests that garbage neither takes room from a script nor gives it more.

use super::{Fixture, LARGE, PATIENT, Reply, Stopped};

/// Returns a fixture that has compiled and run this many different scripts.
fn after_scripts(count: usize) -> Fixture {
    let mut fixture = Fixture::new();
    for script in 0..count {
        let source: String = (0..15)
            .map(|number| format!("local function f() return '{script} {number}' end "))
            .collect();
        fixture.run(&source, LARGE).unwrap();
    }
    fixture
}

#[test]
fn large_pieces_of_garbage_do_not_stop_a_script() {
    for work in [
        "local s = piece .. i",
        "local s = piece .. i s = s .. i s = s .. i s = s .. i s = s .. i s = s .. i",
        "piece:sub(i)",
        "string.rep(i + 10, 2^21)",
        "table.concat({piece, i})",
        "redis.call('big')",
        "cjson.decode(cjson.encode(piece:sub(1, 2^19 + i)))",
        "cmsgpack.unpack(cmsgpack.pack(piece:sub(i)))",
        "struct.unpack('s', struct.pack('s', piece:sub(i)))",
        "coroutine.wrap(function() return piece .. i end)()",
    ] {
        for (others, live_mib) in [(0, 0), (300, 16)] {
            let source = format!(
                "local piece, live = ('x'):rep(2^21), {{}}
                for i = 1, {live_mib} do live[i] = ('y'):rep(2^20 + i) end
                for i = 1, 30 do {work} end"
            );
            let result = after_scripts(others).run(&source, LARGE);
            assert_eq!(result, Ok(Reply::Nil), "after {others} scripts: {work}");
        }
    }
}

#[test]
fn copies_of_a_large_value_do_not_fill_the_memory_between_two_hooks() {
    for length in [1_000_000, 3_000_000, 5_000_000] {
        // The idle rounds move the first hook to each instruction of the copying.
        for rounds in 0..32 {
            let source = format!(
                "for i = 1, {rounds} do end
                local s = redis.call('big', {length}) for i = 1, 12 do s = s .. 'x' end"
            );
            let result = Fixture::new().run(&source, LARGE);
            assert_eq!(result, Ok(Reply::Nil), "{source}");
        }
    }
}

#[test]
fn small_pieces_of_garbage_do_not_stop_a_script() {
    for others in [0, 30, 500] {
        let mut fixture = after_scripts(others);
        for work in [
            "local t = {i, {}}",
            "s = s .. 'x'",
            "cjson.decode('[[1]]')",
            "cjson.new()",
            "cmsgpack.unpack(cmsgpack.pack({{i}}))",
        ] {
            let source = format!(
                "local s, live = '', {{}} for i = 1, 7000 do live[i] = {{}} end for i = 1, 1e4 do {work} end"
            );
            let result = fixture.run(&source, PATIENT);
            assert_eq!(result, Ok(Reply::Nil), "after {others} scripts: {work}");
        }
    }
}

#[test]
fn what_earlier_scripts_left_behind_gives_no_extra_room() {
    let assert_no_room = |mut fixture: Fixture| {
        let source = "for i = 1, 9 do collectgarbage() end
            local live = {} for i = 1, 150 do live[i] = ('x'):rep(1e4 + i) end";
        assert_eq!(fixture.run(source, PATIENT), Err(Stopped::Memory));
    };
    for source in [
        "local s = ('x'):rep(3e6)",
        "local s = ('x'):rep(7e5) s = s .. s",
    ] {
        let mut fixture = Fixture::new();
        fixture.run(source, LARGE).unwrap();
        assert_no_room(fixture);
    }
    assert_no_room(after_scripts(512));
    // The stop arrives at each instruction around the end of the script.
    for rounds in 0..64 {
        let mut fixture = Fixture::new();
        let source =
            format!("ARGV[1] = ('x'):rep(2e6) for i = 1, {rounds} do end redis.call('stop')");
        assert_eq!(fixture.run(&source, LARGE), Err(Stopped::ByHost));
        assert_no_room(fixture);
    }
}

#[test]
fn the_memory_limit_holds_during_and_after_a_long_json_document() {
    for source in [
        "cjson.decode('[' .. ('{},'):rep(1e5) .. '1]')",
        "pcall(cjson.decode, '[' .. ('1,'):rep(500)) local s = 'x' for i = 1, 22 do s = s .. s end",
    ] {
        assert_eq!(Fixture::new().run(source, PATIENT), Err(Stopped::Memory));
    }
}
