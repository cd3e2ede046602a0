//! Tests how `storework` treats its names, processes and output. The simulator tests how workers share a job.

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
fn a_changed_file_runs_again_and_replaces_its_result() {
    let shell = Shell::new();
    let work = "storework -j 1 job -- grep -v bad ::: a b c d";
    shell.run(
        1,
        &format!("echo a >a; echo bad >b; echo c >c; echo d >d; {work}"),
    );
    let change = "echo new >b; touch -d 2001-01-01 c; rm d";
    assert_eq!(shell.run(0, &format!("{change}; {work}")).0, "new\nc\n");
    assert_eq!(
        shell.run(0, &format!("{work}; storework --output job")).0,
        "a\nnew\nc\nd\n"
    );
}

#[test]
fn a_file_that_changes_before_its_task_runs_once() {
    let work = "storework -j 1 job --shell 'cat {}; [ {} = b ] || echo more >>b' ::: a b";
    let lines = format!("echo a >a; echo b >b; {work}; {work}");
    assert_eq!(Shell::new().run(0, &lines).0, "a\nb\nmore\n");
}

#[test]
fn a_file_that_changes_during_its_task_runs_again_unless_the_command_edits_most_files() {
    for (names, edited, again) in [
        ("a", "a", "a\n"),
        ("a b c d", "[bc]", "b\nc\n"),
        ("a b c d", "[abc]", ""),
    ] {
        let work = format!(
            "storework -j 1 job --shell 'echo {{}}; case $1 in {edited}) echo >>{{}};; esac' ::: {names}"
        );
        let lines = format!("touch {names}; {work} >/dev/null; {work}");
        assert_eq!(Shell::new().run(0, &lines).0, again, "{edited}");
    }
}

#[test]
fn a_worker_warns_of_a_file_that_changes_during_its_task() {
    let lines = "touch a; storework job --shell 'echo >>{}' ::: a";
    Shell::new().says(0, lines, "a has changed while its task ran");
}

#[test]
fn one_machine_replaces_the_result_of_a_file_that_it_shares_with_others() {
    let lines = "mkdir 1 2 3; on() (cd $1; storework job -- grep good ::: ../f); echo bad >f; on 1 || on 2 || :
        echo good >f; on 1; echo very good >f; on 3; storework --output job";
    assert_eq!(Shell::new().run(0, lines).0, "good\nvery good\nvery good\n");
}

#[test]
fn a_file_that_keeps_growing_gets_its_turn() {
    let lines = "(while [ ! -e ran ]; do echo >>log; done) & await log
        storework --timeout 20 job --shell 'test -e {}; touch ran' ::: log || { touch ran; exit 1; }; wait";
    Shell::new().script(0, lines);
}

#[test]
fn a_file_that_its_task_is_replacing_is_left_alone_by_a_worker_that_shares_it() {
    let shell = with_task("sed -i s/a/aa/ $1; echo >edited; until [ -e go ]; do sleep 0.01; done");
    let lines = "echo a >f; storework job -- sh task ::: f & await edited; storework job -- sh task ::: f &
        poll sh -c '[ $(storeget storework/job/task/f | grep -o worker | wc -l) = 2 ]'; touch go; wait; cat f";
    assert_eq!(shell.script(0, lines).0, "aa\n");
}

#[test]
fn large_files_are_told_apart_although_the_command_removes_them() {
    let lines = "mkdir 1 2 3; seq 99999 | tee 1/f 2/f | sed s/^10000$/10001/ >3/f; touch -d 2001-01-01 2/f
        touch -d 2002-01-01 3/f; for machine in 1 2 3; do (cd $machine; storework job -- rm ::: f); done; ls */f";
    assert_eq!(Shell::new().run(0, lines).0, "2/f\n");
}

#[test]
fn large_files_with_the_same_round_time_are_told_apart() {
    let lines =
        "mkdir 1 2 3; seq 99999 | tee 1/f 2/f | sed s/^10000$/10001/ >3/f; touch -d 2001-01-01 */f
        for machine in 1 2 3; do (cd $machine; storework job -- grep -c ^10001 ::: f); done";
    assert_eq!(Shell::new().run(0, lines).0, "1\n2\n");
}

#[test]
fn a_file_that_is_too_large_for_a_digest_runs_on_each_machine_and_equal_results_count_once() {
    let shell = with_task("basename $PWD >>../runs; seq 200; head -c 20001 $1 | tail -c 1");
    let lines = "mkdir 1 2 3 4; for machine in 1:a 2:a 3:b; do
            printf ${machine#*:} | dd of=${machine%:*}/f bs=1 seek=20000; truncate -s 100G ${machine%:*}/f
        done; touch -d 2001-01-01 1/f 3/f; cp -p 2/f 4
        for machine in 1 2 3 4 1 2 3 4; do (cd $machine; storework job -- sh ../task ::: f >/dev/null); done
        cat runs; storework --output job | tr -d '0-9\\n'; storework --status job";
    assert_eq!(
        shell.run(0, lines).0,
        "1\n2\n3\nabjob: 2 of 2 tasks done, 0 failed, 0 running, 0 waiting\n"
    );
}

#[test]
fn a_changed_file_makes_its_group_run_again_if_the_group_has_printed_something() {
    for (command, again, collected) in [("cat", "a\nnew\n", "a\nnew\nc\n"), ("true", "", "")] {
        let work =
            format!("storework -j 1 -n 2 job -- sh -c 'echo $@ >>runs; {command} $@' - ::: a b c");
        let shell = Shell::new();
        shell.run(0, &format!("for f in a b c; do echo $f >$f; done; {work}"));
        assert_eq!(shell.run(0, &format!("echo new >b; {work}")).0, again);
        assert_eq!(shell.run(0, "storework --output job").0, collected);
        let last = if again.is_empty() { "b" } else { "a b" };
        assert_eq!(shell.run(0, "cat runs").0, format!("a b\nc\n{last}\n"));
    }
}

#[test]
fn a_group_that_cannot_run_again_is_reported_as_outdated() {
    let work = "storework --output -n 2 job -- cat ::: a b";
    Shell::new().says(
        4,
        &format!("echo a | tee a >b; {work}; rm a; echo >b; {work}"),
        "the result of a includes an outdated one",
    );
}

#[test]
fn a_resumed_job_prints_what_a_killed_worker_was_holding_back() {
    for (options, runs) in [("", "1\n"), ("--max-output 0", "2\n")] {
        let shell = with_task("echo >>$1.runs; [ $1 != b -o -e go ] || sleep 100; echo $1");
        let work = format!("storework -j 2 -k $ttl {options} job -- sh task ::: a b c");
        let lines = format!(
            "ttl='--ttl 3s'; {work} >first & ttl=; await first
            poll sh -c 'storework --status job | grep -q \"2 of 3\" && ! storeget storework/job/task/a | grep held_by'
            kill -9 $!; wait $! || touch go; cat first; echo then; {work}; {work}; wc -l <c.runs"
        );
        assert_eq!(shell.script(0, &lines).0, format!("a\nthen\nb\nc\n{runs}"));
    }
}

#[test]
fn a_group_whose_output_was_lost_with_a_killed_worker_runs_again_as_a_whole() {
    let shell = with_task("[ $1 != a -o -e go ] || sleep 100; echo $@");
    let work = "storework -j 2 -n 2 -k $ttl --max-output 0 job -- sh task ::: a b c d";
    let lines = format!(
        "ttl='--ttl 3s'; {work} & ttl=; poll sh -c 'storework --status job | grep -q \"2 of 4\"'
        kill -9 $!; wait $! || touch go; {work}"
    );
    assert_eq!(shell.script(0, &lines).0, "a b\nc d\n");
}

#[test]
fn the_workers_that_outlive_a_killed_one_print_its_held_output_once() {
    let shell = with_task("[ $1 != a -o -e go ] || sleep 100; echo $1");
    let work = "storework -j 2 -k $ttl job -- sh task ::: a b c";
    let lines = format!(
        "has() {{ storework --status job | grep -c \"$2\" | grep -qx $1; }}
        ttl='--ttl 3s'; {work} & first=$! ttl=; poll has 1 '2 of 3'
        {work} >1 & {work} >2 & poll has 3 ^worker; kill -9 $first; wait $first || touch go; wait; sort 1 2"
    );
    assert_eq!(shell.script(0, &lines).0, "a\nb\nc\n");
}

#[test]
fn a_worker_that_fails_does_not_leave_its_printed_output_to_the_next_one() {
    let shell = with_task("[ $1 != a -o -e go ] || sleep 100; echo $1");
    let work = "storework -j 2 -k job -- sh task";
    let lines = format!(
        "{{ echo a; echo b; poll sh -c 'storework --status job | grep -q \"1 of 2\"'
        printf 'c\\0d\\n'; }} | {work} || :
        touch go; {work} ::: a b"
    );
    assert_eq!(shell.script(0, &lines).0, "b\na\n");
}

#[test]
fn a_job_that_is_interrupted_after_its_first_edit_does_not_repeat_that_edit() {
    let shell = with_task("[ $1 = a -o -e go ] || sleep 100; echo x >>$1");
    let work = "storework -j 1 job -- sh task ::: a b";
    let lines = format!(
        "touch a b; {work} & poll sh -c 'storework --status job | grep -q \"1 of 2\"'
        kill $!; wait $! || touch go; {work}; cat a b"
    );
    assert_eq!(shell.script(0, &lines).0, "x\nx\n");
}

#[test]
fn a_run_that_misses_a_shared_file_does_not_keep_its_old_result_alive() {
    let lines =
        "mkdir 1 2 3; on() (cd $1; storework job --shell 'cat {}; rm {}' ::: ../f >/dev/null)
        echo old >f; on 1; on 1; on 2; echo newer >f; on 3; storework --output job";
    assert_eq!(Shell::new().run(0, lines).0, "newer\n");
}

#[test]
fn a_command_that_edits_its_files_and_fails_is_not_repeated() {
    let work = "storework job --shell 'echo x >>{}; false' ::: a b || cat a b";
    let lines = format!("touch a b; {work} >/dev/null; {work}");
    assert_eq!(Shell::new().run(0, &lines).0, "x\nx\n");
}

#[test]
fn a_link_in_a_shared_directory_may_lead_to_different_files() {
    let lines = "mkdir 1 2; for machine in 1 2; do
            echo $machine >$machine/own; ln -sf /proc/self/cwd/own f; (cd $machine; storework job -- cat ::: ../f)
        done; storework --output job";
    assert_eq!(Shell::new().run(0, lines).0, "1\n2\n1\n2\n");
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
fn a_worker_notices_that_the_store_has_lost_results_that_it_should_collect() {
    let line =
        "storework -j 1 --output job --shell '[ {} = a ] || storedel storework/job/task/a' ::: a b";
    Shell::new().says(4, line, "the store has lost results");
}

#[test]
fn copies_are_one_task_and_different_files_are_two() {
    // The large files differ in one byte, which no sample covers.
    let lines = "mkdir 1 2; cd 1; echo a >small-copy; echo a >small; seq 99999 >large-copy; seq 99999 >large
        cd ../2; cp ../1/* .; echo b >small; sed -i s/^10000$/10001/ large; touch -d 2001-01-01 *; cd ..
        for machine in 1 2 1 2; do (cd $machine; storework -k job -- echo ::: *); done
        storework --results out job; echo out/1/*/2-* | grep -o '[a-z-]*/2-'
        cp 1/small 2; (cd 2; storework job -- echo ::: small); storework --results out job; ls out/1/small";
    assert_eq!(
        Shell::new().run(0, lines).0,
        "large\nlarge-copy\nsmall\nsmall-copy\nlarge\nsmall\nlarge/2-\nsmall/2-\nseq\nstderr\nstdout\n"
    );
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
fn output_keeps_the_order_of_the_list_and_gets_its_tags() {
    let shell = with_task(
        "[ $1 = c ] || until [ -e c ]; do sleep 0.01; done; printf '1\\n2'; echo e >&2; touch $1",
    );
    assert_eq!(
        shell.run(
            0,
            "storework -j 2 -k --tag job --shell 'sh task {} || :' ::: a c"
        ),
        ("a\t1\na\t2\nc\t1\nc\t2\n".into(), "a\te\nc\te\n".into())
    );
}

#[test]
fn results_arrive_later_with_their_status_and_go_with_the_job() {
    let shell =
        with_task("seq $1; printf '\\377' >&2; [ $1 != 2 ] || kill -9 $$; [ $1 != 3 ] || exit 7");
    shell.run(
        1,
        "storework job -- sh task ::: 1 2 3 99999 >/dev/null 2>&1",
    );
    shell.says(
        1,
        "storework --results out --joblog log job",
        "2 of 4 tasks failed",
    );
    let lines = "seq 99999 | cmp - out/1/99999/stdout; od -An -to1 out/1/3/stderr; cut -f 1,6- log
        storework --forget job; storelist storework/";
    assert_eq!(
        shell.run(0, lines).0,
        " 377\nSeq\tReceive\tExitval\tSignal\tCommand\n1\t2\t0\t0\tsh task 1\n2\t4\t0\t9\tsh task 2\n\
         3\t6\t7\t0\tsh task 3\n4\t588888\t0\t0\tsh task 99999\nforgot 4 tasks\n"
    );
}

#[test]
fn output_beyond_the_limit_is_printed_and_reported_but_never_cut() {
    let shell = Shell::new();
    let work =
        "storework -j 1 --max-output 4000 job -- head /dev/zero -c ::: 1001 1000 999 998 997 996 9";
    let (output, errors) = shell.run(0, work);
    assert!(
        output.len() == 6_000 && errors.contains("does not keep it"),
        "{errors}"
    );
    let (output, errors) = shell.run(4, "storework --output job");
    assert_eq!(output.len(), 1000 + 999 + 998 + 997 + 9);
    assert!(
        errors.starts_with("no output of 1001\nno output of 996\n"),
        "{errors}"
    );
    shell.run(
        0,
        "storework --max-output 0 --results out own -- seq ::: 3; seq 3 | cmp - out/1/3/stdout",
    );
}

#[test]
fn one_saved_output_does_not_pass_for_those_of_two_files_with_one_name() {
    let lines =
        "mkdir 1 2; echo a >1/f; echo b >2/f; (cd 1; storework --max-output 0 job -- cat ::: f)
        cd 2; storework --max-output 0 --results out job -- cat ::: f";
    Shell::new().says(4, lines, "no output of f");
}

#[test]
fn the_output_of_a_replaced_result_is_freed() {
    let lines =
        "for count in 999 500; do seq $count >a; storework job -- cat ::: a >/dev/null; done
        storelist storework/job/output/ | wc -l; storeget storework/job/output/bytes";
    assert_eq!(Shell::new().run(0, lines).0, "2\n1892\n");
}

#[test]
fn the_output_of_a_replaced_group_is_freed() {
    for (changed, left) in [("a", "2\n5780\n"), ("a b", "2\n3784\n")] {
        let work = "storework -n 2 job -- cat ::: a b >/dev/null";
        let lines = format!(
            "seq 999 | tee a >b; {work}; seq 500 | tee {changed} >/dev/null; {work}
            storelist storework/job/output/ | wc -l; storeget storework/job/output/bytes"
        );
        assert_eq!(Shell::new().run(0, &lines).0, left, "{changed}");
    }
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
