//! Tests a site at home, behind NAT and a line that stalls, is slow, or is metered.

mod idle;
mod joining;
mod sharing;
mod stalls;
