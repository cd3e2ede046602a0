//! Tests that `storelock` runs its command only while it holds the lock.

use crate::shell::Shell;

#[test]
fn the_command_gets_its_input_and_a_growing_token_and_its_status_is_passed_on() {
    let shell = Shell::new();
    let line = "storelock l -- printenv THRIFTY_LOCK_TOKEN";
    let (tokens, warnings) = shell.run(0, &format!("{line}; {line}"));
    let tokens = Vec::from_iter(tokens.lines().map(|token| token.parse::<i64>().unwrap()));
    assert!(tokens[0] < tokens[1]);
    assert_eq!(warnings, "");
    assert_eq!(shell.run(0, "echo in | storelock l -- cat -").0, "in\n");
    shell.run(42, "storelock l -- sh -c 'exit 42'");
    shell.run(137, "storelock l -- sh -c 'kill -9 $$'");
    shell.says(127, "storelock l -- ./missing", "cannot run ./missing");
    shell.says(126, "storelock l -- /dev/null", "cannot run /dev/null");
    shell.says(
        2,
        "storelock --ttl 10ms l -- true",
        "between one second and one day",
    );
    shell.says(1, "storeget l", "there is no key");
}

#[test]
fn a_busy_lock_is_reported_with_its_holder() {
    let shell = Shell::new();
    let inside = |options: &str| format!("storelock l -- storelock {options} l -- touch ran");
    shell.says(5, &inside("--no-wait"), "the lock l is held by process ");
    shell.says(5, &inside("--wait 50ms"), "the lock l is held by process ");
    let cron = "storelock -n -E 0 l --";
    assert_eq!(shell.run(0, &format!("{cron} {cron} touch ran")).1, "");
    shell.run(1, "test -e ran");
}

#[test]
fn contenders_take_turns() {
    let lines = "echo 0 >count
        for _ in 1 2 3 4 5; do storelock l -- sh -c 'n=$(cat count); sleep 0.05; echo $((n + 1)) >count' & done
        wait; cat count";
    assert_eq!(Shell::new().run(0, lines).0, "5\n");
}

#[test]
fn a_signal_reaches_every_process_and_the_lock_is_held_until_the_last_has_exited() {
    let shell = Shell::new();
    let step = "trap 'sleep 0.2; storeget l >held; exit' TERM; echo >started; for _ in $(seq 600); do sleep 0.1; done";
    shell.write("step", step);
    let lines = "storelock l -- sh -c 'sh step; touch continued' &
        await started; kill $!; wait $! || echo $?
        test -s held; test ! -e continued; storelock -n l -- true";
    assert_eq!(shell.script(0, lines).0, "143\n");
}

#[test]
fn the_command_dies_with_storelock() {
    let lines = "storelock l -- sh -c 'echo $$ >id; exec sleep 100 >/dev/null 2>&1' & await id; kill -9 $!; gone id";
    Shell::new().script(0, lines);
}

#[test]
fn a_daemon_that_the_command_has_started_is_left_alone() {
    let lines = "storelock l -- sh -c 'sleep 100 >/dev/null 2>&1 & echo $! >id'; kill $(cat id)";
    Shell::new().run(0, lines);
}

#[test]
fn a_job_whose_lock_is_deleted_is_killed_with_its_orphans() {
    let shell = Shell::new();
    shell.write(
        "job",
        "trap '' TERM; (sleep 100 & echo $! >id); storedel l; sleep 100",
    );
    let (status, _) = shell.script(
        0,
        "storelock --ttl 6s l -- sh job || echo $?; has_exited id",
    );
    assert!(status.ends_with("6\n"), "{status}");
}

#[test]
fn the_timeout_ends_a_wait_but_not_the_command() {
    long_test!();
    let shell = Shell::new();
    let line =
        "storelock --timeout 2 l -- sh -c 'sleep 1.5; storelock --timeout 1 l -- true || echo $?'";
    assert_eq!(shell.run(0, line).0, "4\n");
}

#[test]
fn a_job_gets_sigterm_and_then_sigkill_before_its_lock_can_expire() {
    long_test!();
    let shell = Shell::new();
    shell.write(
        "job",
        "trap 'echo >terminated' TERM; echo $$ >id; for _ in $(seq 600); do sleep 0.1; done",
    );
    // The node hangs, so the key can expire six seconds later at the latest.
    let lines = format!(
        "storelock --ttl 6s l -- sh job & await id
        kill -STOP {node}; stopped=$(date +%s%3N); wait $! || echo $?
        time=$(($(date +%s%3N) - stopped)); kill -CONT {node}
        test -s terminated; has_exited id; test $time -lt 6000",
        node = shell.node_id()
    );
    assert_eq!(shell.script(0, &lines).0, "6\n");
}
