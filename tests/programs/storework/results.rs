//! Tests how the output of tasks is printed in order, kept, collected and freed.

use super::with_task;
use crate::shell::Shell;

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
fn a_worker_notices_that_the_store_has_lost_results_that_it_should_collect() {
    let line =
        "storework -j 1 --output job --shell '[ {} = a ] || storedel storework/job/task/a' ::: a b";
    Shell::new().says(4, line, "the store has lost results");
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
