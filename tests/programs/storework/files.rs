//! Tests for which files a task counts as finished: changed ones, copies, and shared ones.

use super::with_task;
use crate::shell::Shell;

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
fn a_dry_run_shows_the_whole_group_of_a_changed_file() {
    let work = "-n 2 job -- cat ::: a b c d";
    let lines = format!(
        "echo old | tee a b c >d; storework {work} >/dev/null; echo newer >b; storework --dry-run {work}"
    );
    assert_eq!(Shell::new().run(0, &lines).0, "cat a b\n");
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
