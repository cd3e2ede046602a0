//! Lets more tests run at a time than a small machine has cores: they wait for processes most of the time.
//!
//! The test harness reads `RUST_TEST_THREADS` before any test runs, and a crate cannot set it for Cargo. So
//! the test binary restarts itself with the variable set.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::thread::available_parallelism;

const VARIABLE: &str = "RUST_TEST_THREADS";
const THREADS: usize = 6;

ctor::declarative::ctor! {
    #[ctor(unsafe)]
    fn run_more_tests_at_a_time() {
        let is_small = available_parallelism().is_ok_and(|cores| cores.get() < THREADS);
        if let (true, None, Ok(program)) = (is_small, env::var_os(VARIABLE), env::current_exe()) {
            // If that fails, the tests just take longer.
            let _ = Command::new(program)
                .args(env::args_os().skip(1))
                .env(VARIABLE, THREADS.to_string())
                .exec();
        }
    }
}
