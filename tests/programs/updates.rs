//! Tests that `storeput` can increment a counter, renew a value, and keep a value's expiry.

use crate::shell::Shell;

/// Prints the expiry time of the key `k`, or `null`.
const EXPIRY: &str = r#"storeget --json k | sed -E 's/.*"expires_at":([^,]*).*/\1/'"#;

#[test]
fn an_increment_prints_the_new_number_or_says_why_there_is_none() {
    let shell = Shell::new();
    let lines =
        "storeput --increment n; storeput --increment n 10; storeput --increment n -12; storeget n";
    assert_eq!(shell.run(0, lines).0, "1\n11\n-1\n-1\n");
    shell.says(2, "storeput --increment n 1.5", "expected a whole number");
    let overflow = "storeput --increment n -9223372036854775808";
    shell.says(4, overflow, "would not fit");
    let text = "storeput n one; storeput --increment n";
    shell.says(4, text, "not a signed 64-bit decimal number");
    shell.run(2, "storeput --increment --if-absent n");
}

#[test]
fn a_touch_changes_only_the_expiry_and_keep_ttl_only_the_value() {
    let shell = Shell::new();
    let after = |line: &str| shell.run(0, &format!("{line}; storeget k; {EXPIRY}")).0;
    shell.run(1, "storeput --touch --ttl 1h k");
    assert_eq!(after("storeput --keep-ttl k a"), "a\nnull\n");
    let touched = after("storeput --touch --ttl 1h k");
    assert!(touched.starts_with("a\n") && !touched.contains("null"));
    let kept = after("storeput --keep-ttl k b");
    assert!(kept.starts_with("b\n") && !kept.contains("null"));
    shell.says(5, "storeput --touch --if-version 1 k", "has version");
    shell.says(5, "storeput --keep-ttl --if-absent k c", "has version");
    assert_eq!(after("storeput --touch k"), "b\nnull\n");
    shell.run(2, "storeput --touch k value");
    shell.run(2, "storeput --keep-ttl --ttl 1h k value");
}
