//! The two ways to decide which node owns a key: the ring, and weighted rendezvous hashing.

pub mod hash_ring;
pub mod rendezvous;
