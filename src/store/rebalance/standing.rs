//! `Standing`: what a node that starts or returns may do, and how that is explained to an operator.

use std::collections::BTreeSet;
use std::fmt;

use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::plural::counted;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Standing {
    /// The node takes part in a running store, or is on its way there.
    Serve,
    /// No store is running, and the nodes at hand may found or restore it.
    Start,
    Wait(Wait),
    /// The directory offers all its keys.
    Merge,
    /// The directory supplies only the keys in the cluster's gaps.
    GiveWay(Proof),
    /// The node exits, and the directory keeps its keys.
    Refuse(Doubt),
}

/// Why a directory may discard the keys that its cluster lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Proof {
    Seen,
    Outlived,
    Upgraded,
    NeverSynced,
    NoValues,
}

/// Why nobody can tell whether the keys of a directory were deleted or are the only copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Doubt {
    /// The cluster has given up keys of the directory, and has forgotten deletions since.
    GivenUp,
    /// The cluster does not remember whether it has got the keys of the directory.
    Forgotten,
    /// The cluster was founded without the directory.
    OtherStore,
}

/// Why a node is waiting for other nodes. Its text names the step that ends the wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Wait {
    pub reason: Reason,
    /// The wait ends once each of these has returned or has been declared gone.
    pub members: Vec<Location>,
}

/// The node refuses all requests, but with `Keys` only some. [`decision`](super::decision) has the conditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    SecondStore,
    Outdated,
    Majority,
    Keys,
    FirstVote,
    Directories,
    FirstJoin,
    OutOfService,
    Nodes { present: usize, size: usize },
}

impl Reason {
    /// Returns true if the store has yet to start. A node that has only just started can be wrong about that, because
    /// the running members may not have answered yet.
    pub fn precedes_start(self) -> bool {
        !matches!(
            self,
            Reason::SecondStore | Reason::Outdated | Reason::Majority | Reason::Keys
        )
    }
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (names, waits_for) = (names(&self.members), waits_for(&self.members));
        match self.reason {
            Reason::SecondStore => f.write_str(
                "this node belongs to a second store, which was founded while the first one was out of reach, and has \
                 stopped serving; save its keys with storedump --local, stop it, move its data directory aside if it \
                 has one, and start it with -h and a member of the first store",
            ),
            Reason::Outdated => write!(
                f,
                "this node has missed writes while it was out of service, and no running member has them; start \
                 {names} from their data directories (if they will never return, storestatus --declare-gone makes \
                 the node serve its outdated keys)"
            ),
            Reason::Majority => write!(
                f,
                "this node cannot reach a majority of the members and has stopped serving; try a \
                 node on the other side of the network partition; {waits_for}"
            ),
            Reason::Keys => write!(
                f,
                "all replicas of some keys may be unreachable, so this node refuses requests for those keys; \
                 {waits_for}"
            ),
            Reason::FirstVote => f.write_str(
                "the store is starting, and serves once it has settled; follow that with storestatus --wait",
            ),
            Reason::Directories => write!(
                f,
                "the cluster is restarting from its data directories and is waiting for more members; start {names} \
                 (if a member will never return with its data, remove it with storestatus --declare-gone)"
            ),
            Reason::FirstJoin => f.write_str(
                "every node with a data directory exited during its first join and knows no members; restart this \
                 node with -h and a member (if no member is left, with --force-bootstrap)",
            ),
            Reason::OutOfService => write!(
                f,
                "only a node that is out of service has keys; repair {names} (if it is dead, remove it with \
                 storestatus --declare-gone)"
            ),
            Reason::Nodes { present, size } => write!(
                f,
                "the store has {present} of the {size} nodes in its list of peers or --cluster-size; start {} with the \
                 same peers",
                counted(size - present, "more node")
            ),
        }
    }
}

/// Returns the end of a message, which names the awaited `members` and says what an operator can do about them.
pub(crate) fn waits_for(members: &[Location]) -> String {
    format!(
        "it waits for {} (if a member will never return, remove it with storestatus --declare-gone)",
        names(members)
    )
}

fn names(members: &[Location]) -> String {
    let names = BTreeSet::from_iter(members.iter().map(Location::name));
    Vec::from_iter(names).join(", ")
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Proof::Seen => "the cluster has seen all writes of the directory",
            Proof::Outlived => "the cluster took over the directory's keys long ago",
            Proof::Upgraded => "the cluster took over the directory's keys before its upgrade",
            Proof::NeverSynced => "the directory has only copies from an unfinished first join",
            Proof::NoValues => "the directory had no values",
        })
    }
}

impl From<Doubt> for Error {
    fn from(doubt: Doubt) -> Error {
        let why = match doubt {
            Doubt::GivenUp => {
                "They may also have been deleted, because the cluster has given them up and dropped tombstones since"
            }
            Doubt::Forgotten => {
                "They may also have been deleted, because they are from a time that the cluster does not remember"
            }
            Doubt::OtherStore => {
                "The running cluster has the same name, but was started without them, probably on empty disks. To \
                 get the keys back, first save each running node with storedump --local, stop it, and move its new \
                 directory aside. Then start the nodes with intact directories, and let the others join with -h \
                 instead of --bootstrap"
            }
        };
        Error::Data(format!(
            "this node does not join, because its data directory may have the only copies of some keys. {why}. To \
             merge the keys into the running cluster, where later writes win, start this node once with \
             --force-bootstrap. To look at them, open a copy with --restore-as NAME and without --network. To join \
             without them, move the directory aside"
        ))
    }
}
