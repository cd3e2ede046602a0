//! The worlds. Each test is one, and runs under several seeds.

mod clocks;
mod copies;
mod disks;
mod full_disks;
mod moves;
mod random;
mod retries;
mod simulator;
mod splits;
mod waits;
