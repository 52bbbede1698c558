//! `evenkeel import`, with real nginx and HAProxy as the judges.

#![expect(clippy::print_stdout, reason = "the tests report their figures")]

mod command;
mod findings;
mod judge;
mod location_trees;
mod never_more_open;
mod own_files;
mod unread;
