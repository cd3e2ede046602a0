//! Tests the depths, the settings and the numbers of `cjson`.

use super::{Fixture, LARGE, Stopped};

#[test]
fn a_document_may_have_a_thousand_levels() {
    let mut fixture = Fixture::new();
    let text = r#"[{"a":"#.repeat(500) + "1" + &"}]".repeat(500);
    let source = format!("return cjson.encode(cjson.decode('{text}'))");
    assert_eq!(fixture.text(&source), text);
    for (setting, call) in [
        ("encode", "local t = {} t.a = t cjson.encode(t)"),
        ("decode", r#"cjson.decode(('{"a":'):rep(1e4))"#),
    ] {
        assert!(fixture.text(call).contains("(1001)"), "{call}");
        let source = format!("cjson.{setting}_max_depth(1e9) {call}");
        assert_eq!(fixture.run(&source, LARGE), Err(Stopped::Values), "{call}");
    }
}

#[test]
fn a_setting_reaches_neither_another_instance_nor_a_later_script() {
    let mut fixture = Fixture::new();
    for (name, default, changed) in [
        ("encode_sparse_array", "false", "true"),
        ("encode_max_depth", "1000", "5"),
        ("decode_max_depth", "1000", "5"),
        ("encode_number_precision", "14", "5"),
        ("encode_keep_buffer", "true", "false"),
        ("encode_invalid_numbers", "false", "true"),
        ("decode_invalid_numbers", "true", "false"),
    ] {
        for (one, other) in [("cjson", "cjson.new()"), ("cjson.new()", "cjson")] {
            let source = format!(
                "local one = {one} one.{name}({changed})
                return tostring(one.{name}()) .. ' ' .. tostring({other}.{name}())"
            );
            assert_eq!(fixture.text(&source), format!("{changed} {default}"));
        }
    }
}

#[test]
fn numbers_are_printed_and_read_as_in_c() {
    let source = "for digits = 1, 14 do
            cjson.encode_number_precision(digits)
            for power = -20, 20 do
                for _, factor in ipairs{0, 1, -1, 2.5, 1.25, 9.5, 9.9999999, 1e280, 1e-300, math.random()} do
                    local number = factor * 10^power
                    local text = string.format('%.' .. digits .. 'g', number)
                    assert(cjson.encode(number) == text and cjson.decode(text) == tonumber(text), text)
                end
            end
        end
        return 'same'";
    assert_eq!(Fixture::new().text(source), "same");
}
