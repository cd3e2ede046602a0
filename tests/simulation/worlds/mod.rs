//! The worlds. Each test is one, and runs under several seeds.

mod full_disks;
mod random;
mod simulator;
mod splits;
