//! Tests the limits of `struct`.

use super::{Fixture, PATIENT};

#[test]
fn a_huge_size_or_position_allocates_nothing() {
    let mut fixture = Fixture::new();
    for (call, expected) in [
        ("pack('c2147483647', 'a')", "string too short"),
        ("pack('c' .. ('9'):rep(99), 'a')", "size overflow"),
        ("pack('i2147483647', 1)", "larger than limit"),
        ("unpack('c2147483647', 'a')", "too short"),
        (r"unpack('Lc0', ('\255'):rep(9))", "too short"),
        (r"unpack('lc0', ('\255'):rep(9))", "too short"),
        (r"unpack('dc0', ('\255'):rep(9))", "too short"),
        ("unpack('!32i32', 'a', 1/0)", "too short"),
        ("unpack('b', 'a', -1/0)", "too short"),
    ] {
        let reply = fixture.run(&format!("struct.{call}"), PATIENT);
        assert!(format!("{reply:?}").contains(expected), "{call}: {reply:?}");
    }
}

#[test]
fn a_huge_alignment_pads_only_to_the_size_of_a_field() {
    let source = "return #struct.pack('!1073741824 b i32', 1, 1) .. ''";
    assert_eq!(Fixture::new().text(source), "64");
}

#[test]
fn thousands_of_results_can_be_unpacked() {
    let mut fixture = Fixture::new();
    let source = |count| {
        format!("local s = ('c'):rep({count}) return select('#', struct.unpack(s, s)) .. ''")
    };
    assert_eq!(fixture.text(&source(7200)), "7201");
}
