//! Does the consensus of a store keep its promises? Its deciding code runs here without threads or clocks.

mod cases;
mod cluster;
mod orders;
