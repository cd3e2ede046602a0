//! The ids of voters and configurations.

use serde::{Deserialize, Serialize};

/// The random id under which a node votes. It identifies a data directory, or a process that has none.
pub type Voter = u64;

/// Identifies and orders configurations. A node adopts the configuration with the highest id that it receives.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ConfigurationId {
    /// The number of the era. When consensus starts, the number is taken from the cluster time. It grows by one
    /// when an operator declares a majority of the voters gone.
    pub era: u64,
    /// The number of decisions since consensus started.
    pub epoch: u64,
    /// The voter that started the era. Two clusters that were started separately can have the same cluster id
    /// and era, but never the same founder.
    pub founder: Voter,
}
