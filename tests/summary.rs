//! Prints, at the end of `cargo test`, which tests were left out.

#[path = "common/long.rs"]
mod long;

fn main() {
    // `cargo nextest` asks each test binary for a list of its tests.
    if !long::is_long_run() && std::env::args().all(|argument| argument != "--list") {
        println!("\nThe long tests were left out. `LONG_TESTS=1 cargo test` runs them too.\n");
    }
}
