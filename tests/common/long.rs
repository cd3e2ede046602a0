//! Long tests, which are left out unless `LONG_TESTS=1` is set.

#![allow(dead_code, unused_macros)] // No test file uses all of it.

/// Whether the long tests run.
pub fn is_long_run() -> bool {
    std::env::var_os("LONG_TESTS").is_some_and(|value| !value.is_empty())
}

/// How much a test tries: `few`, or `many` with the long tests.
pub fn amount<T>(few: T, many: T) -> T {
    if is_long_run() { many } else { few }
}

/// Ends a long test here, unless the long tests run.
macro_rules! long_test {
    () => {
        if !$crate::long::is_long_run() {
            return println!("left out: a long test");
        }
    };
}
