//! Processes that became children of this one when their own parent ended. The system gives them to the first process
//! of a container. It has to reap them, or the container cannot start any more processes at some point.

use std::fs;
use std::process;

use rustix::process::{Pid, WaitOptions, child_subreaper, waitpid};
use tokio::signal::unix::{SignalKind, signal};

use super::node_processes::process_ids;

/// Ids of a process.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct ProcessIds {
    id: u32,
    parent: u32,
    group: u32,
    session: u32,
}

impl ProcessIds {
    /// Reads the ids of a process; `None` if it has ended.
    fn read(id: u32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
        // The process name before the parenthesis may contain any character.
        let mut fields = stat.rsplit_once(") ")?.1.split(' ').skip(1);
        let mut next = || fields.next()?.parse::<u32>().ok();
        Some(Self {
            id,
            parent: next()?,
            group: next()?,
            session: next()?,
        })
    }

    /// Returns true if this is a child of `own` that another process has started. Those that this program starts stay
    /// in its session, either in its own group or in a new one.
    fn is_adopted_by(self, own: Self) -> bool {
        let is_started_here = self.session == own.session && (self.group == self.id || self.group == own.group);
        self.parent == own.id && !is_started_here
    }
}

/// Reaps orphaned processes that this process has adopted, whenever they end. Returns at once if the system gives no
/// orphans to this process. Needs a runtime.
pub async fn reap_adopted_processes() {
    let adopts_orphans = process::id() == 1 || matches!(child_subreaper(), Ok(Some(_)));
    if !adopts_orphans {
        return;
    }
    let this_process = ProcessIds::read(process::id());
    let child_signals = signal(SignalKind::child());
    let (Some(this_process), Ok(mut child_signals)) = (this_process, child_signals) else {
        return;
    };

    while child_signals.recv().await.is_some() {
        let orphans = process_ids()
            .filter_map(ProcessIds::read)
            .filter(|child| child.is_adopted_by(this_process))
            .filter_map(|child| Pid::from_raw(child.id.try_into().ok()?));
        for orphan in orphans {
            // This does nothing if the process is still running.
            let _ = waitpid(Some(orphan), WaitOptions::NOHANG);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_processes_that_others_have_started_are_adopted() {
        let own = ProcessIds {
            id: 1,
            parent: 0,
            group: 1,
            session: 1,
        };
        for (parent, group, session, expected) in [
            // A command, and a process in the group of this one.
            (1, 7, 1, false),
            (1, 1, 1, false),
            // Left by a command, and detached from one.
            (1, 6, 1, true),
            (1, 7, 7, true),
            (6, 6, 1, false),
        ] {
            let child = ProcessIds {
                id: 7,
                parent,
                group,
                session,
            };
            assert_eq!(child.is_adopted_by(own), expected, "{child:?}");
        }
        let read = ProcessIds::read(process::id()).unwrap();
        assert_eq!(read.parent, std::os::unix::process::parent_id());
    }
}
