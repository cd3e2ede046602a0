//! Tests the limits of `cmsgpack`.

use super::{Fixture, LARGE, PATIENT, Reply, Stopped};

#[test]
fn a_declared_length_allocates_nothing() {
    let mut fixture = Fixture::new();
    for marker in [0xdb, 0xdd, 0xdf] {
        let source = format!(r"cmsgpack.unpack('\{marker}\255\255\255\255\1\1')");
        let reply = fixture.run(&source, PATIENT);
        assert!(format!("{reply:?}").contains("Missing bytes"), "{reply:?}");
    }
}

#[test]
fn an_input_may_have_a_thousand_levels() {
    let mut fixture = Fixture::new();
    for (level, key) in [(r"\145", "1"), (r"\129\161a", "'a'")] {
        let source = |levels| {
            format!(
                r"local t = cmsgpack.unpack(('{level}'):rep({levels}) .. '\162ok')
                for i = 1, {levels} do t = t[{key}] end return t"
            )
        };
        assert_eq!(fixture.text(&source(1000)), "ok");
        for levels in [1001, 1_000_000] {
            assert_eq!(fixture.run(&source(levels), LARGE), Err(Stopped::Values));
        }
    }
}

#[test]
fn an_interpreter_survives_thousands_of_results() {
    let mut fixture = Fixture::new();
    let source = r"return select('#', cmsgpack.unpack(('\161a'):rep(7200))) .. ''";
    assert_eq!(fixture.text(source), "7200");
    // Results, open tables and arguments together are more than mlua can refer to.
    for source in [
        r"cmsgpack.unpack(('\144'):rep(7000) .. ('\129\161a'):rep(999) .. '\1')",
        r"cmsgpack.unpack(('\144'):rep(7000), cmsgpack.unpack(('\144'):rep(4000)))",
    ] {
        assert_eq!(fixture.run(source, LARGE), Err(Stopped::Values), "{source}");
        assert_eq!(fixture.text(r"return cmsgpack.unpack('\162ok')"), "ok");
    }
}

#[test]
fn packing_calls_no_metamethod() {
    let source = "local t = setmetatable({1, 2}, {__index = error, __len = error})
        return #cmsgpack.pack(t, setmetatable({a = t}, getmetatable(t)))";
    assert_eq!(Fixture::new().run(source, PATIENT), Ok(Reply::Integer(9)));
}

#[test]
fn the_memory_limit_holds_during_and_after_a_call() {
    for source in [
        r"cmsgpack.unpack('\221\255\255\255\255' .. ('\144'):rep(1e5))",
        r"cmsgpack.unpack('\221\255\255\255\255' .. ('\1'):rep(1e5))",
        r"cmsgpack.unpack('\1') local s = 'x' for i = 1, 22 do s = s .. s end",
        r"pcall(cmsgpack.unpack, '\193') local s = 'x' for i = 1, 22 do s = s .. s end",
        "local s, t = cmsgpack.pack(('x'):rep(1e5)), {} for i = 1, 20 do t[i] = cmsgpack.pack(i, s) end",
    ] {
        let result = Fixture::new().run(source, PATIENT);
        assert_eq!(result, Err(Stopped::Memory), "{source}");
    }
}
