//! Tests a second fault or change while a half-alive node is being taken out of service, or is on probation.

use log::info;

use super::outages::UNSIZED;
use crate::cluster::{Cluster, client};
use crate::defect::Defect;
use crate::kernel::NetworkFault::{ClosedPort, LostAddress, NoOutgoing, PacketSize};
use crate::kernel::{
    Firewall, Host, Link, ProcessorFault, any, below, eventually, ms, one_in, sleep, up_to,
    wait_for_call,
};
use crate::long::amount;
use crate::meter::{Meter, RECOVERY_TIME};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{NO_PULLS, NO_REPLICATION, Scene, next_call, owners};
use crate::story::{has_logged, hosts_that_logged};
use crate::trial::{CLOSED_PORT, RETURN, Trial, WITHDRAWAL};

/// A disk that is slow enough for a verdict, but on which a vote can still be saved in time.
const SLOW_DISK: Defect = Defect::SlowDisk(ms(400));

fn cut_link(cluster: &Cluster, one: Host, other: Host) {
    cluster.spoil(&[one], &[other], Link::Drops);
    cluster.spoil(&[other], &[one], Link::Drops);
}

/// Returns a trial whose bad node is out of service, and whose store has settled without it.
fn with_node_out_of_service(nodes: Host, options: &str, defect: Defect) -> Trial {
    let trial = Trial::start(nodes, options);
    trial.take_out(defect);
    trial.cluster.settle_among(&trial.healthy);
    trial
}

#[test]
fn a_node_that_is_out_of_service_bridges_a_cut_link() {
    simulate(amount(2, 6), || {
        let mut trial = with_node_out_of_service(3, "--data", SLOW_DISK);
        let [one, other] = trial.healthy[..].try_into().unwrap();
        trial.assert_recovery_from(|cluster, _| cut_link(cluster, one, other));
        trial.finish();
    });
}

#[test]
fn the_ends_of_a_cut_link_keep_their_votes_for_a_node_that_is_faulty() {
    long_test!();
    simulate_seeds(amount(2, 8), |seed| {
        let mut trial = Trial::start(4, "");
        if seed % 4 < 2 {
            // The member that sorts last is the last to get a contested vote.
            (trial.healthy, trial.bad) = (vec![1, 2, 3], 4);
        }
        cut_link(&trial.cluster, trial.healthy[0], trial.healthy[1]);
        sleep(up_to(8_000));
        trial.assert_recovery_from(|cluster, bad| {
            Defect::Network(NoOutgoing(Firewall::Rejects)).inflict(cluster, bad);
        });
        trial.finish();
    });
}

#[test]
fn a_suspected_node_does_not_tie_up_the_vote_from_across_its_cut_link() {
    long_test!();
    simulate(2, || {
        let cluster = Cluster::of(4, "");
        cut_link(&cluster, 1, 2);
        sleep(ms(10_000));
        // A node that cannot call out suspects the others, which then ask for their own reviews.
        let defect = Defect::Network(NoOutgoing(Firewall::Rejects));
        defect.inflict(&cluster, 4);
        while next_call("health_examine").0 > 2 {}
        Defect::repair(&cluster, 4);
        sleep(ms(1_000));
        defect.inflict(&cluster, 4);
        // A vote that had to expire first would take longer.
        assert!(eventually(ms(10_000), || has_logged(4, WITHDRAWAL)));
    });
}

#[test]
fn the_only_accuser_collects_a_vote_from_across_a_cut_link() {
    long_test!();
    simulate(2, || {
        let cluster = Cluster::of(4, "--replicas 2");
        let [primary, bad, _, far] = owners("large");
        cut_link(&cluster, primary, far);
        let has_detour = |host| has_logged(host, " is cut");
        assert!(eventually(RECOVERY_TIME, || has_detour(primary) && has_detour(far)));
        Defect::Network(PacketSize(1_400)).inflict(&cluster, bad);
        let is_written = || client(primary).put(b"large", &[0; 5_000]).is_ok();
        assert!(eventually(RECOVERY_TIME, is_written) && has_logged(bad, WITHDRAWAL));
    });
}

#[test]
fn a_slow_node_does_not_pass_its_probation_because_a_peer_hangs() {
    long_test!();
    simulate(4, || {
        let trial = with_node_out_of_service(5, "", CLOSED_PORT);
        Defect::repair(&trial.cluster, trial.bad);
        // Only the links are slow, so the node cannot find the fault by probing itself.
        let slow = Link::DelaysCalls("health_probe", ms(500));
        trial.cluster.spoil(&trial.healthy, &[trial.bad], slow);
        // The peer keeps gossiping, so it stays a member for longer than a probation lasts.
        let no_replies = Link::DelaysCalls("health_probe", ms(2_000));
        trial
            .cluster
            .spoil(&trial.healthy, &[any(&trial.healthy)], no_replies);
        sleep(ms(20_000));
        assert!(!has_logged(trial.bad, RETURN));
        trial.finish();
    });
}

#[test]
fn a_faulty_node_breaks_the_tie_without_a_data_directory_too() {
    long_test!();
    simulate_seeds(2, |seed| {
        let mut trial = with_node_out_of_service(3, "", CLOSED_PORT);
        let crashed = trial.healthy.swap_remove(seed as usize % 2);
        trial.assert_recovery_from(|cluster, _| cluster.cut_power(crashed));
        trial.cluster.start(crashed);
        trial.finish();
    });
}

#[test]
fn a_node_that_is_out_of_service_breaks_the_tie_when_one_of_the_others_crashes() {
    long_test!();
    simulate_seeds(amount(4, 12), |seed| {
        let defect = [CLOSED_PORT, SLOW_DISK][seed as usize % 2];
        let mut trial = with_node_out_of_service(3, UNSIZED, defect);
        let crashed = trial.healthy.swap_remove(below(2));
        trial.assert_recovery_from(|cluster, bad| {
            if seed / 2 % 2 == 0 {
                Defect::repair(cluster, bad);
            }
            cluster.cut_power(crashed);
        });
        trial.cluster.start(crashed);
        trial.finish();
    });
}

#[test]
fn the_last_member_waits_for_the_keys_of_a_leaving_member_that_is_cut_off() {
    long_test!();
    simulate(amount(2, 4), || {
        let mut trial = Trial::start(3, "--replicas 2 --data");
        let [leaves, stays] = trial.healthy[..].try_into().unwrap();
        let keys = || (0..30).map(|number| [number]);
        keys().for_each(|key| client(stays).put(&key, b"value").unwrap());
        trial.cluster.spoil(&[stays], &[leaves], NO_PULLS);
        trial.take_out(CLOSED_PORT);
        sleep(ms(3_000));
        trial.cluster.interrupt(leaves);
        sleep(ms(1_000));
        trial.cluster.cut_power(leaves);
        sleep(RECOVERY_TIME);
        for key in keys() {
            assert!(!matches!(client(stays).get(&key), Ok(None)));
        }
        trial.cluster.start(leaves);
        trial.finish();
    });
}

#[test]
fn one_side_serves_if_the_tie_breaker_cannot_bridge_the_cut_link() {
    long_test!();
    simulate(amount(2, 8), || {
        let trial = with_node_out_of_service(3, "", CLOSED_PORT);
        cut_link(&trial.cluster, trial.healthy[0], trial.healthy[1]);
        sleep(RECOVERY_TIME);
        let serves = |host: &&Host| client(**host).put(b"probe", b"").is_ok();
        assert_eq!(trial.healthy.iter().filter(serves).count(), 1);
        trial.finish();
    });
}

#[test]
fn nodes_that_are_out_of_service_are_no_side_of_a_partition() {
    long_test!();
    simulate(2, || {
        let mut trial = with_node_out_of_service(5, "", CLOSED_PORT);
        trial.bad = trial.healthy.pop().unwrap();
        trial.take_out(CLOSED_PORT);
        trial.cluster.settle_among(&trial.healthy);
        let crashed = trial.healthy.pop().unwrap();
        trial.cluster.cut_power(crashed);
        trial.cluster.settle_among(&trial.healthy);
        let client = client(trial.healthy[0]);
        assert_eq!(client.get(b"missing").unwrap(), None);
        client.list(b"", b"", 10).unwrap();
        trial.cluster.start(crashed);
        trial.finish();
    });
}

/// The stages through which a half-alive node passes, in their order.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
enum Stage {
    Faulty,
    Examined,
    /// The node has just gone out of service.
    Withdrawn,
    /// The store has settled without the node.
    Replaced,
    /// The node has been repaired, and is on probation.
    Repaired,
    Returning,
}

const STAGES: [Stage; 6] = [
    Stage::Faulty,
    Stage::Examined,
    Stage::Withdrawn,
    Stage::Replaced,
    Stage::Repaired,
    Stage::Returning,
];

#[derive(Debug, Clone, Copy, PartialEq)]
enum SecondFault {
    Kill,
    PowerOff,
    Hang,
    Leave,
    Cut,
    Restart,
    StopBadNode,
    RestartBadNode,
}

const SECOND_FAULTS: [SecondFault; 8] = [
    SecondFault::Kill,
    SecondFault::PowerOff,
    SecondFault::Hang,
    SecondFault::Leave,
    SecondFault::Cut,
    SecondFault::Restart,
    SecondFault::StopBadNode,
    SecondFault::RestartBadNode,
];

/// Chooses a defect for which a node always goes out of service.
fn any_severe_defect(cluster: &Cluster) -> Defect {
    let firewall = any(&[Firewall::Drops, Firewall::Rejects]);
    if cluster.has_disks() && one_in(3) {
        return SLOW_DISK;
    }
    any(&[
        Defect::Network(ClosedPort(firewall)),
        Defect::Network(NoOutgoing(firewall)),
        Defect::Network(LostAddress),
        Defect::Network(PacketSize(1_400)),
        Defect::Processor(ProcessorFault::Starved(ms(600), ms(50))),
    ])
}

/// Gives the bad node a defect, and returns when that node has reached `stage`.
fn reach(trial: &Trial, stage: Stage) {
    let logs = |part| eventually(2 * RECOVERY_TIME, || has_logged(trial.bad, part));
    any_severe_defect(&trial.cluster).inflict(&trial.cluster, trial.bad);
    if stage == Stage::Faulty {
        return sleep(up_to(3_000));
    }
    if stage == Stage::Examined {
        wait_for_call("health_examine", RECOVERY_TIME).expect("nobody examines the node");
        return sleep(up_to(5_000));
    }
    assert!(logs(WITHDRAWAL), "the bad node stays in service");
    if stage >= Stage::Replaced {
        trial.cluster.settle_among(&trial.healthy);
    }
    if stage >= Stage::Repaired {
        Defect::repair(&trial.cluster, trial.bad);
        sleep(up_to(3_000));
    }
    if stage == Stage::Returning {
        assert!(logs(RETURN), "the bad node does not return");
    }
    sleep(up_to(any(&[1, 300])));
}

fn restart(cluster: &mut Cluster, host: Host) {
    cluster.kill(host);
    sleep(up_to(2_000));
    cluster.start(host);
}

/// Causes the second fault. It hits the bad node or the node `other`.
fn strike(trial: &mut Trial, fault: SecondFault, other: Host) {
    let (cluster, bad) = (&mut trial.cluster, trial.bad);
    match fault {
        SecondFault::StopBadNode => cluster.interrupt(bad),
        SecondFault::RestartBadNode => restart(cluster, bad),
        SecondFault::Restart => restart(cluster, other),
        SecondFault::Kill => cluster.kill(other),
        SecondFault::PowerOff => cluster.cut_power(other),
        SecondFault::Hang => cluster.stop(other),
        SecondFault::Leave => cluster.interrupt(other),
        SecondFault::Cut => cut_link(cluster, other, trial.healthy[0]),
    }
}

/// Liveness mode: each seed takes the next pair of a stage and a second fault. The second fault is never repaired.
/// Neither is the defect, unless the remaining nodes are too few to do without both nodes.
#[test]
fn the_others_recover_from_a_second_fault_at_every_stage_of_a_verdict() {
    long_test!();
    simulate_seeds(amount(4, 48), |seed| {
        let stage = STAGES[seed as usize % 6];
        let fault = SECOND_FAULTS[seed as usize / 6 % 8];
        let disk = any(&["", UNSIZED]);
        let nodes = any(&[3, 3, 4, 5]);
        let mut trial = Trial::start(nodes, disk);
        let load = Meter::start(&trial.workload, &trial.healthy);
        let former = load.measure();
        reach(&trial, stage);
        info!("{fault:?} at the stage {stage:?}");
        let other = trial.healthy.swap_remove(below(trial.healthy.len()));
        strike(&mut trial, fault, other);
        drop(load);

        let is_short_of_nodes = match fault {
            SecondFault::StopBadNode | SecondFault::RestartBadNode => false,
            SecondFault::Cut => nodes == 3,
            _ => nodes <= 4 && stage < Stage::Replaced,
        };
        if is_short_of_nodes {
            sleep(up_to(8_000));
            Defect::repair(&trial.cluster, trial.bad);
        }
        let meter = Meter::start(&trial.workload, &trial.healthy);
        sleep(2 * RECOVERY_TIME);
        meter.assert_half_of(former, 2);
        drop(meter);

        trial.cluster.resume(other);
        trial.cluster.heal();
        Defect::repair(&trial.cluster, trial.bad);
        for host in [trial.bad, other] {
            if trial.cluster.end(host).is_some() {
                trial.cluster.start(host);
            }
        }
        trial.finish();
    });
}

#[test]
fn a_faulty_node_that_is_told_to_leave_before_its_verdict_stalls_nobody() {
    long_test!();
    simulate_seeds(amount(4, 16), |seed| {
        let mut trial = Trial::start(3, "");
        let defects = [NoOutgoing(Firewall::Drops), PacketSize(1_400)];
        trial.assert_recovery_from(|cluster, bad| {
            Defect::Network(defects[seed as usize / 2 % 2]).inflict(cluster, bad);
            sleep(up_to(2_000));
            cluster.interrupt(bad);
        });
        assert!(trial.cluster.end(trial.bad).is_some());
        trial.finish();
    });
}

#[test]
fn a_leaving_node_that_has_closed_its_port_does_not_remove_the_member_that_stays() {
    simulate(amount(2, 12), || {
        let trial = with_node_out_of_service(3, "--data", Defect::SlowDisk(ms(60)));
        let [leaver, stayer] = trial.healthy[..].try_into().unwrap();
        // Unfinished calls keep the process running after it has closed its port.
        let no_forwarding = Link::DelaysCalls("write_as_primary", ms(1_000_000));
        trial.cluster.spoil(&[leaver], &[stayer], no_forwarding);
        let load = Meter::start(&trial.workload, &[leaver]);
        while next_call("write_as_primary").0 != leaver {}
        trial.cluster.leave(leaver);
        drop(load);
        assert!(has_logged(leaver, "unfinished call"));
        client(stayer).put(b"key", b"value").unwrap();
        trial.finish();
    });
}

#[test]
fn a_leaving_node_whose_last_peer_is_dead_hands_its_keys_to_the_tie_breaker() {
    long_test!();
    simulate(4, || {
        let trial = with_node_out_of_service(3, "", CLOSED_PORT);
        let [leaver, dead] = trial.healthy[..].try_into().unwrap();
        client(leaver).put(b"key", b"value").unwrap();
        Defect::repair(&trial.cluster, trial.bad);
        trial.cluster.stop(dead);
        trial.cluster.leave(leaver);
        trial.cluster.settle_among(&[trial.bad]);
        assert_eq!(client(trial.bad).get(b"key").unwrap().unwrap(), b"value");
    });
}

#[test]
fn a_leaving_node_that_cannot_call_out_declares_no_member_down() {
    simulate(4, || {
        let (scene, [leaves, second, third]) = Scene::of("");
        Defect::Network(NoOutgoing(Firewall::Drops)).inflict(&scene, leaves);
        // This write cannot be replicated, so it holds up the handoff.
        scene.begin(&[leaves], |judge, client, key| judge.put(client, key));
        sleep(ms(100));
        scene.interrupt(leaves);
        assert!(eventually(ms(5_000), || hosts_that_logged("it left").len() == 2));
        // Members do not probe a node that has left, but they may still gossip with it by chance.
        let no_gossip = Link::DelaysCalls("exchange", ms(1_000_000));
        scene.spoil(&[second, third], &[leaves], no_gossip);
        scene.wait_for_end(leaves);
        assert!(!has_logged(leaves, "it is down"));
        scene.heal();
        scene.finish();
    });
}

#[test]
fn a_leaving_node_that_cannot_call_out_exits_although_no_verdict_is_possible() {
    long_test!();
    simulate(amount(2, 12), || {
        let trial = Trial::start(2, "");
        Defect::Network(NoOutgoing(Firewall::Drops)).inflict(&trial.cluster, trial.bad);
        sleep(up_to(2_000));
        trial.cluster.interrupt(trial.bad);
        let has_ended = || trial.cluster.end(trial.bad).is_some();
        assert!(eventually(RECOVERY_TIME, has_ended));
        trial.cluster.declare_gone(trial.bad);
        trial.finish();
    });
}

#[test]
fn a_leaving_node_acknowledges_no_write_that_its_unreachable_successor_lacks() {
    simulate(4, || {
        let (scene, [primary, other]) = Scene::of::<2>("");
        scene.spoil(&[primary], &[other], NO_REPLICATION);
        scene.begin(&[primary], |judge, client, key| judge.put(client, key));
        next_call("replicate");
        scene.interrupt(primary);
        sleep(ms(100));
        // Only the primary learns of this cut quickly enough to give the other node up.
        scene.spoil(&[primary], &[other], Link::Rejects);
        scene.spoil(&[other], &[primary], Link::Drops);
        sleep(ms(2_500));
        // The successor reappears for long enough to ask for the write's result, but cannot get its value.
        scene.spoil(&[primary], &[other], NO_REPLICATION);
        scene.spoil(&[other], &[primary], NO_PULLS);
        sleep(ms(2_500));
        scene.split(&[primary], Link::Rejects);
        scene.wait_for_end(primary);
        scene.heal();
        scene.declare_gone(primary);
        scene.finish();
    });
}

#[test]
fn a_leaving_node_that_hears_from_nobody_does_not_report_success() {
    simulate(2, || {
        let cluster = Cluster::of(3, "");
        client(1).put(b"key", b"value").unwrap();
        sleep(ms(3_000));
        cluster.split(&[1], Link::Drops);
        cluster.interrupt(1);
        assert_eq!(cluster.wait_for_end(1), 4);
    });
}
