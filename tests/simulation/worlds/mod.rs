//! The worlds. Each test is one, and runs under several seeds.

mod clients;
mod clocks;
mod conditions;
mod connections;
mod copies;
mod database;
mod directories;
mod disks;
mod exits;
mod files;
mod founding;
mod full_disks;
mod limits;
mod mixed;
mod moves;
mod original;
mod races;
mod random;
mod replays;
mod retries;
mod serving;
mod simulator;
mod splits;
mod unfinished;
mod waits;
