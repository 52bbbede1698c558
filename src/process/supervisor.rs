//! What supervises this process: systemd, a container or nothing.

use std::os::unix::process::parent_id;
use std::{fs, process};

use evenkeel_core::sys::SharedSockets;
use listenfd::ListenFd;

use crate::config::Environment;

/// Programs that run as the first process of a container, and end with the process that they have started.
const CONTAINER_INITS: [&str; 6] = [
    "tini",
    "tini-static",
    "docker-init",
    "podman-init",
    "dumb-init",
    "catatonit",
];

/// Returns the listening sockets that systemd has stored for this service. This changes the environment, so it has to
/// be called while the process has only one thread.
pub(crate) fn take_stored_sockets() -> SharedSockets {
    let mut passed = ListenFd::from_env();
    let mut sockets = SharedSockets::default();
    for index in 0..passed.len() {
        // Each call fails if the socket has another type.
        if let Ok(Some(socket)) = passed.take_tcp_listener(index) {
            sockets.add("", socket);
        } else if let Ok(Some(socket)) = passed.take_udp_socket(index) {
            sockets.add("", socket);
        }
    }
    sockets
}

/// Returns the reason why no other process can replace this one; `None`: one can. `has_replaced`: this process has
/// replaced another one. Then nothing ends with it, whatever its parent is now.
pub(crate) fn find_restart_obstacle(environment: &Environment, has_replaced: bool) -> Option<&'static str> {
    // Without access to the first process, this one is not in a container of its own.
    let init = fs::read_to_string("/proc/1/comm").unwrap_or_default();
    let is_same_session = read_session("1").is_some_and(|session| read_session("self") == Some(session));
    let parent = Parent {
        id: parent_id(),
        init_name: init.trim(),
        shares_session_with_init: is_same_session,
    };

    if has_replaced {
        None
    } else {
        restart_obstacle(process::id(), parent, environment)
    }
}

/// Returns the id of a process's session; `None` without access to the process. `process`: its folder in `/proc`.
fn read_session(process: &str) -> Option<String> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The name of the process is in parentheses, and can contain spaces. Its state, parent and group follow.
    stat.rsplit_once(')')?.1.split_whitespace().nth(3).map(str::to_owned)
}

/// The parent of this process, and the first process of the machine or container, which may be that parent.
#[derive(Clone, Copy, Debug)]
struct Parent<'n> {
    id: u32,
    init_name: &'n str,
    /// True if this process is in the session of the first one.
    shares_session_with_init: bool,
}

/// Returns the reason why no other process can replace the first one of a peer, which has the id `process`.
fn restart_obstacle(process: u32, parent: Parent<'_>, environment: &Environment) -> Option<&'static str> {
    let ends_container = match parent.id {
        // The parent is outside of the container. That does not make this process the first one in it: the containers
        // of a Kubernetes pod may share their processes.
        0 => true,
        // Services and terminals have sessions of their own. So in the same session, the parent is a script that waits
        // for this process, and the container ends with the script.
        1 => parent.shares_session_with_init || CONTAINER_INITS.contains(&parent.init_name),
        _ => false,
    };

    if ends_container {
        Some("it is the main process of a container, which would end with it")
    } else if environment.is_service(process) && environment.notify_socket().is_none() {
        Some("its systemd unit has no NotifyAccess=main, so systemd would end the new process together with it")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_ends_its_container_or_service_cannot_be_replaced() {
        let environment = |variables: &[(&str, &str)]| variables.iter().copied().collect::<Environment>();
        let notified = [("SYSTEMD_EXEC_PID", "70"), ("NOTIFY_SOCKET", "/run/systemd/notify")];
        for (process, (id, init_name, shares_session_with_init), variables, expected) in [
            (70, (60, "systemd", false), &[][..], None),
            (70, (1, "systemd", false), &notified, None),
            (70, (1, "systemd", false), &notified[..1], Some("NotifyAccess")),
            // The variable is inherited from a terminal that systemd has started.
            (71, (70, "systemd", false), &notified[..1], None),
            (1, (0, "evenkeel", false), &[], Some("container")),
            (7, (1, "tini", false), &[], Some("container")),
            (7, (1, "podman-init", false), &[], Some("container")),
            (7, (0, "pause", false), &[], Some("container")),
            (7, (1, "entrypoint.sh", true), &[], Some("container")),
            (9, (7, "tini", false), &[], None),
            // This process is left from a script that has ended.
            (9, (1, "sleep", false), &[], None),
        ] {
            let parent = Parent {
                id,
                init_name,
                shares_session_with_init,
            };
            let found = restart_obstacle(process, parent, &environment(variables));
            let is_expected = match expected {
                Some(part) => found.is_some_and(|reason| reason.contains(part)),
                None => found.is_none(),
            };
            assert!(is_expected, "{process} {parent:?} {variables:?}: {found:?}");
        }
    }

    #[test]
    fn the_session_of_a_process_is_read() {
        let session = read_session("self");
        assert!(
            session.as_ref().is_some_and(|id| id.parse::<u32>().is_ok()),
            "{session:?}"
        );
        assert_eq!(read_session(&process::id().to_string()), session);
    }
}
