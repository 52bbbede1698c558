//! Checks every possible order of events, within bounds, with the state machine of the product.
//!
//! Sent messages stay in the network, and each may be delivered at any time, repeatedly or never. This covers loss,
//! duplication and reordering. A peer may crash between any two events, with or without its disk. Most scenarios have
//! no clock: every timer may fire at any time, no vote is delayed, and no lease expires, which is more than any real
//! clock can cause. The scenarios about leases have a clock that advances in steps.
//!
//! The reaction of a peer to an event depends only on that peer. So it is computed once for each pair of state and
//! event, and the checker works with numbers.

mod memo;
mod properties;
mod scenario;
mod space;
mod tests;
