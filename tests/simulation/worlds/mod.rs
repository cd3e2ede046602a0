//! The worlds. Each test is one, and runs under several seeds.

mod clocks;
mod copies;
mod disks;
mod files;
mod full_disks;
mod moves;
mod original;
mod random;
mod retries;
mod serving;
mod simulator;
mod splits;
mod unfinished;
mod waits;
