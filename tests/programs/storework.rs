//! Tests how `storework` treats its names, commands and processes. The simulator tests how workers share a job.

mod files;
mod results;

use crate::shell::Shell;

/// A task that ignores SIGTERM, and starts an orphan in another process group whose id is in the file `id`.
const STUBBORN: &str = "trap '' TERM; echo $PPID >runner
    (timeout 100 sh -c 'trap \"\" TERM; echo $$ >id; exec sleep 100' &); sleep 100";

fn with_task(script: &str) -> Shell {
    let shell = Shell::new();
    shell.write("task", script);
    shell
}

#[test]
fn workers_with_overlapping_lists_complete_each_name_once() {
    let shell = Shell::new();
    let lines = "for first in 1 1 41; do seq $first $((first + 59)) | storework -j 3 job -- echo & done >output; wait
        seq 100 >all; sort -n output | cmp - all; storework --status job";
    assert_eq!(
        shell.run(0, lines).0,
        "job: 100 of 100 tasks done, 0 failed, 0 running, 0 waiting\n"
    );
    shell.says(0, "storework -a all job -- echo", "nothing to do");
    assert_eq!(
        shell.run(0, "seq 101 | storework job -- echo"),
        (
            "101\n".into(),
            "skipped 100 of 101 tasks, which job had finished before\n".into()
        )
    );
}

#[test]
fn a_name_is_one_argument_whatever_it_contains() {
    let shell = Shell::new();
    shell.write("list", b"a b\0$(touch x);'\0two\nlines\0\0{}\0a b\0\xff\0");
    shell.write("expected", b"<a b><$(touch x);'><two\nlines><{}><\xff>");
    shell.run(
        0,
        "storework -0 -j 1 one -- printf '<%s>' <list | cmp - expected",
    );
    shell.says(
        1,
        "storework -0 two -- sh -c ': {}' <list",
        "not safe within a longer argument",
    );
    shell.says(2, "storework three -- true <list", "use --null");
    shell.says(2, "storework -a . four -- true", "the list is a directory");
    shell.run(
        0,
        "storework -0 -k five --shell 'printf \"<%s>\" {} | cat' <list | cmp - expected",
    );
    shell.run(0, "storework --output five | cmp - expected");
    let saved = "storework --results out --joblog log five; cat out/1/two?lines/stdout; tail -n 3 log | cut -f 9";
    assert_eq!(
        shell.run(0, saved).0,
        "<two\nlines>printf \"<%s>\" $'two\\nlines' | cat\nprintf \"<%s>\" '{}' | cat\nprintf \"<%s>\" $'\\xff' | cat\n"
    );
    shell.run(1, "test -e x");
}

#[test]
fn a_file_with_a_leading_dash_is_not_an_option() {
    let lines =
        "echo text >-n; storework one -- cat ::: -n; storework two --shell 'cat {}' -- ::: -n
        storework three -- ls -- ::: -n; storework four --shell 'printf %s' ::: -5";
    assert_eq!(Shell::new().run(0, lines).0, "text\ntext\n-n\n-5");
}

#[test]
fn a_job_is_unfinished_if_a_list_was_cut_short() {
    let shell = Shell::new();
    let lines = "mkfifo list; exec 3<>list; storework job -- true <list & echo a >&3
        poll sh -c 'storework --status job | grep -q \"1 of 1\"'; kill $!; wait $! || storework --wait --ttl 1s job";
    assert!(
        shell
            .script(6, lines)
            .1
            .contains("has not listed all its names")
    );
    shell.run(0, "storework --wait job -- true ::: a b");
}

#[test]
fn another_command_is_refused_until_the_user_chooses() {
    let shell = Shell::new();
    shell.run(0, "storework job -- echo old ::: a");
    let advice = "1 task with another command: -- echo old\nto run all tasks again, use --forget";
    shell.says(2, "storework job -- echo new ::: a b", advice);
    shell.says(
        2,
        "storework --dry-run -n 2 job -- echo old ::: a b",
        advice,
    );
    let lines =
        "storework --change-command job -- echo new ::: a b; storework --joblog - job | cut -f 9";
    assert_eq!(
        shell.run(0, lines).0,
        "new b\nCommand\necho old a\necho new b\n"
    );
    shell.says(
        1,
        "storework busy --shell 'storework --change-command busy -- true ::: {}' -- ::: a",
        "is running another command",
    );
}

#[test]
fn names_come_from_lists_columns_and_groups() {
    let shell = Shell::new();
    for (line, output) in [
        (
            "storework -k one -- echo {2}{1} ::: a b ::: 1 2",
            "1a\n2a\n1b\n2b\n",
        ),
        (
            "printf 'a b\\t c.d\\n' | storework -C '\\t' --tag two -- echo {2.} {1}",
            "a b c.d\tc a b\n",
        ),
        ("seq 5 | storework -k -n 2 three -- echo", "1 2\n3 4\n5\n"),
        (
            "seq 0 8 | storework --dry-run -n 2 three -- echo",
            "echo 0 6\necho 7 8\n",
        ),
        (
            "seq 0 8 | storework --output -n 2 three -- echo",
            "1 2\n3 4\n5\n0 6\n7 8\n",
        ),
    ] {
        assert_eq!(shell.run(0, line).0, output, "{line}");
    }
    shell.says(
        2,
        "storework -n 2 four -- cp {1} {2} ::: a b",
        "use --colsep",
    );
    shell.says(2, "storework four -- echo :::", "::: needs values");
    shell.says(2, "storework four -- echo :::: file", "does not know ::::");
    shell.says(2, "storework four ::: a", "the command is missing");
    shell.says(2, "storework four echo ::: a", "put -- before");
    shell.says(2, "storework -C '|' four -- echo", "matches everywhere");
    shell.run(0, "storework --dry-run four -- touch ::: a; test ! -e a; test $(storework --list | wc -l) = 3");
}

#[test]
fn waiting_ends_with_the_job_or_names_what_no_worker_runs() {
    let shell = with_task("echo >>started; until [ -e go ]; do sleep 0.01; done; exit 1");
    let lines = "storework job -- sh task ::: other & await started; (sleep 0.3; touch go) &
        storework --wait job -- sh task ::: other";
    shell.script(1, lines);
    let lines = "storework -j 1 left -- sh -c 'echo >$0; sleep 100' ::: a b & await a
        poll sh -c 'storework --status left | grep -q \"1 waiting\"'; kill $!; wait $! || :
        storework --status left | grep -c \"^waiting [ab] (listed by $(uname -n))\"; storework --wait --ttl 1s left";
    let (output, errors) = shell.script(6, lines);
    assert!(
        output == "2\n" && errors.contains("waiting b (listed by"),
        "{output}{errors}"
    );
}

#[test]
fn a_halt_stops_all_workers_until_somebody_asks_to_go_on() {
    let shell = with_task(
        "echo $1 | tee $1.ran; [ -e repaired ] || case $1 in slow) sleep 100;; bad*) exit 1;; esac",
    );
    let lines = "storework job -- sh task ::: slow & await slow.ran
        storework -j 1 --halt now,fail=2 job -- sh task ::: bad1 good bad2 late || wait $!";
    assert_eq!(shell.script(1, lines).0, "bad1\ngood\nbad2\n");
    shell.says(
        1,
        "storework job -- sh task ::: late",
        "--halt has ended the job",
    );
    let lines = "test ! -e late.ran; touch repaired; storework -j 1 --retry-failed job -- sh task ::: bad1 late slow";
    assert_eq!(shell.run(0, lines).0, "bad1\nlate\nslow\n");
    for (rule, status, output) in [
        ("soon,success=1", 0, "0\n1\n"),
        ("soon,done=75%", 1, "0\n1\n2\n"),
    ] {
        let line = format!("storework -j 1 --halt {rule} {rule} -- expr ::: 0 1 2 3");
        assert_eq!(shell.run(status, &line).0, output);
    }
}

#[test]
fn hundreds_of_tasks_run_at_once_under_the_usual_limit_on_open_files() {
    long_test!();
    let shell = with_task("echo >>started; flock -s gate true; ulimit -n");
    for (job, limit) in [("hard", "-n 1024"), ("soft", "-Sn 256")] {
        let lines = format!(
            "has_all() {{ [ $(wc -l <started) = 400 ]; }}; : >started; exec 9>gate; flock 9; ulimit {limit}
            seq 400 | storework -j 400 {job} -- sh task 9>&- >limits & poll has_all; flock -u 9; wait $!; uniq limits"
        );
        assert_eq!(
            shell.script(0, &lines).0.trim(),
            limit.rsplit(' ').next().unwrap()
        );
    }
}

#[test]
fn a_task_succeeds_although_it_leaves_a_child_that_holds_its_output() {
    let shell =
        with_task("echo first; (until [ -e go ]; do sleep 0.3; done; echo late; echo >survived) &");
    let (output, errors) = shell.script(
        0,
        "storework --time-limit 30s job -- sh task ::: a; touch go; await survived",
    );
    assert!(
        output == "first\n" && errors.contains("left a process in the background"),
        "{output}{errors}"
    );
}

#[test]
fn a_job_of_the_first_format_goes_on_where_it_was() {
    let lines = "put() { echo $1 >$1; storeput storework/job/task/$1 \"$2\"; }
        put a '1 done 0 old:1:f'; put b '1 failed 1 old:1:f exit status 1'; put c '1 running 0 old:1:f'
        put d '1 shared 0'; storework -j 1 job -- cat ::: a b c d";
    let (output, errors) = Shell::new().run(1, lines);
    assert!(
        output == "c\nd\n" && errors.contains("failed b (1 attempt, on old): exit status 1"),
        "{output}{errors}"
    );
}

#[test]
fn tasks_start_before_the_list_ends_and_cannot_read_it() {
    let shell = with_task("cat; echo $1 | tee $1");
    let line = "{ echo a; await a; echo b; } | storework -j 1 job -- sh task";
    assert_eq!(shell.script(0, line).0, "a\nb\n");
}

#[test]
fn the_output_of_a_task_is_whole_and_stays_together() {
    let shell = with_task(
        "echo $1; touch $1; until [ -e a -a -e b ]; do sleep 0.01; done
        yes $1 | head -n 99998 >/dev/stdout; (sleep 0.1; echo $1) &",
    );
    let line = "printf 'a\\nb\\n' | storework -j 2 job -- sh task | uniq -c | sort";
    assert_eq!(shell.run(0, line).0, " 100000 a\n 100000 b\n");
}

#[test]
fn failures_are_retried_named_and_kept_until_somebody_asks() {
    let shell = with_task(
        "echo $1 | tee -a runs; [ $1 != 3 -o -e repaired ] || { echo 'bad block' >&2; exit 3; }",
    );
    let work = "seq 3 | storework -j 1 --retries 2 job -- sh task";
    let (output, errors) = shell.run(1, work);
    assert_eq!(output, "1\n2\n3\n");
    for text in [
        errors,
        shell.run(1, work).1,
        shell.run(0, "storework --status job").0,
    ] {
        assert!(
            text.contains("failed 3 (3 attempts, on ")
                && text.contains("): exit status 3: bad block\n"),
            "{text}"
        );
    }
    assert_eq!(shell.run(0, "cat runs").0, "1\n2\n3\n3\n3\n");
    shell.run(0, "touch repaired");
    assert_eq!(
        shell.run(0, &work.replace("job", "--retry-failed job")).0,
        "3\n"
    );
}

#[test]
fn a_running_worker_picks_up_the_failures_that_are_to_be_retried() {
    let shell = with_task(
        "case $1 in 1) test -e repaired;; 2) touch repaired; storework --retry-failed job;; esac",
    );
    assert!(
        shell
            .run(0, "seq 2 | storework -j 1 job -- sh task")
            .0
            .starts_with("queued 1 failed task")
    );
}

#[test]
fn only_a_job_without_workers_can_be_forgotten_and_other_jobs_stay() {
    let shell = Shell::new();
    shell.run(
        0,
        "for job in job job0 job-1; do seq 2 | storework $job -- true; done",
    );
    shell.says(
        1,
        "echo job | storework --change-command job -- storework --forget",
        "exit status 5: the job job still has workers",
    );
    assert_eq!(
        shell.run(0, "storework --forget job; storework --list").0,
        "forgot 3 tasks\njob-1\njob0\n"
    );
    shell.says(1, "storework --status job", "there is no job job");
    shell.says(2, "storework --forget job0/task", "without slashes");
    shell.says(
        2,
        "storeput storework/job/task/a apple; echo a | storework job -- true",
        "by another program",
    );
}

#[test]
fn a_machine_that_cannot_run_tasks_fails_none_of_them() {
    let shell = Shell::new();
    shell.says(
        127,
        "seq 3 | storework job -- 'gzip -t'",
        "leave out its quotes",
    );
    shell.says(
        126,
        "seq 3 | storework job -- /dev/null",
        "cannot run /dev/null",
    );
    shell.says(
        4,
        "seq 3 | TMPDIR=missing storework job -- true",
        "TMPDIR can name",
    );
    shell.says(
        4,
        "seq 3 | storework job -- echo >/dev/full",
        "could not be written",
    );
    shell.says(
        4,
        "ulimit -f 1; seq 3 | storework job -- seq {} 9999",
        "cannot keep the output",
    );
    assert_eq!(
        shell.run(0, "seq 3 | storework -j 1 job -- echo").0,
        "1\n2\n3\n"
    );
}

#[test]
fn the_time_limit_ends_a_task_but_not_the_daemon_of_an_earlier_task() {
    let shell = with_task("sleep 100 >/dev/null 2>&1 & echo $! >$1; [ $1 = 1 ] || wait");
    let (_, errors) = shell.run(1, "seq 2 | storework -j 1 --time-limit 2s job -- sh task");
    shell.script(
        0,
        "has_exited 2; if has_exited 1; then exit 1; fi; kill $(cat 1)",
    );
    assert!(
        errors.contains("timed out") && errors.contains("1 of 2 tasks failed"),
        "{errors}"
    );
}

#[test]
fn an_interrupted_task_is_given_back_at_once_whatever_its_status() {
    // A service manager signals the runner and the task too.
    for (stop, status) in [
        ("kill -INT $!", 0),
        ("kill $!", 1),
        ("kill $! $(cat ids) || true", 0),
    ] {
        let shell = with_task(&format!(
            "[ $1 = 2 ] || exit 0; trap ': >cleaned; exit {status}' TERM
            sh -c \"echo $PPID $$ >ids; exec sleep 100\" & wait"
        ));
        let lines = format!(
            "seq 3 | storework -j 1 --ttl 1h job -- sh task & await ids; {stop}; wait $! || echo $?
            test -e cleaned; seq 3 | storework -j 1 --timeout 20 --change-command job -- echo"
        );
        assert_eq!(shell.script(0, &lines).0, "130\n2\n3\n", "{stop}");
    }
}

#[test]
fn the_processes_of_a_task_die_with_the_worker_and_with_the_runner() {
    for (victim, status) in [("$!", 137), ("$(cat runner)", 1)] {
        let lines = format!(
            "echo a | storework --ttl 1h job -- sh task & await id; kill -9 {victim}; gone id; wait $!"
        );
        with_task(STUBBORN).script(status, &lines);
    }
}

#[test]
fn a_worker_says_that_its_predecessor_has_died() {
    let lines =
        "echo a | storework --ttl 1h job -- sh task & await id; kill -9 $!; wait $! || gone id
        storework job -- sh task </dev/null";
    let (_, errors) = with_task(STUBBORN).script(0, lines);
    assert!(errors.contains("seems to have died"), "{errors}");
}

#[test]
fn the_task_of_a_stopped_worker_is_gone_before_another_worker_starts_it() {
    long_test!();
    let lines = "echo a | storework --ttl 6s job -- sh task & await id; kill -STOP $!
        echo 'test -e /proc/$(cat id) || echo gone' >new; mv new task
        echo a | storework job -- sh task; kill -CONT $!; wait $!";
    assert_eq!(with_task(STUBBORN).script(0, lines).0, "gone\n");
}

#[test]
fn a_worker_stops_its_task_and_gives_up_if_the_store_stays_away() {
    long_test!();
    let shell = with_task(STUBBORN);
    let lines = format!(
        "echo a | storework --ttl 6s --max-outage 1s job -- sh task & await id; kill -9 {}; gone id; wait $!",
        shell.node_id()
    );
    assert!(
        shell
            .script(3, &lines)
            .1
            .contains("could not renew its claims")
    );
}

#[test]
fn a_stalled_reader_does_not_keep_a_task_from_being_given_back() {
    let lines = "mkfifo pipe; exec 3<>pipe; echo 99999 | storework --ttl 1h job -- seq >pipe &
        head -n 1 <&3; kill $!; wait $! || storework --forget job";
    assert_eq!(Shell::new().run(0, lines).0, "1\nforgot 1 task\n");
}

#[test]
fn a_task_that_finishes_while_its_worker_is_stopped_does_not_run_again() {
    long_test!();
    let shell = with_task("echo run >>runs; until [ -e go ]; do sleep 0.02; done; echo output");
    let lines = "echo a | storework --ttl 6s job -- sh task & await runs; kill -STOP $!; touch go
        poll sh -c 'sleep 0.2; storework --status job | grep -q \"1 waiting\"'; kill -CONT $!; wait $!; cat runs";
    assert_eq!(shell.script(0, lines).0, "output\nrun\n");
}
