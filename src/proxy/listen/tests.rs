use std::net::TcpStream;
use std::time::Duration;

use evenkeel_core::settings::defaults;
use evenkeel_core::sys::{self, SettingPath};
use evenkeel_core::tls::{
    Authorities, ClientCertificates, KeyExchangeGroup, MinTlsVersion, TlsServer, TlsServerSettings,
};
use tokio::sync::watch;

use super::*;
use crate::access_log::AccessLogSettings;
use crate::worker::context::TrafficPhase;
use crate::worker_thread::RunningWorkerGuard;
use crate::{HttpSettings, ListenerTls};

fn listener(name: &str, address: SocketAddr) -> ListenerSettings {
    ListenerSettings {
        name: name.parse().unwrap(),
        address,
        pool: "web".parse().unwrap(),
        connections_max: 10,
        connections_per_client_max: None,
        trusted_proxies: Vec::new(),
        proxy_protocol: false,
        proxy_protocol_required: false,
        protocol: Protocol::Http(HttpSettings::default()),
        tls: None,
        access_log: None,
    }
}

/// Returns a loopback address for which the system chooses a free port.
fn free_address() -> SocketAddr {
    "127.0.0.1:0".parse().unwrap()
}

fn bind_one(name: &str, address: SocketAddr) -> Result<Listeners, ListenersError> {
    bind(&[listener(name, address)], 2, &[])
}

#[test]
fn workers_share_one_port_and_can_reopen_their_sockets() {
    let bound = bind_one("web", free_address()).unwrap();
    assert_ne!(bound[0].address.port(), 0);
    for worker in 0..2 {
        let [socket] = &bound[0].get_or_bind_sockets(worker).unwrap()[..] else {
            panic!("one socket for each worker")
        };
        assert_eq!(socket.local_addr().unwrap(), bound[0].address);
    }
    assert!(bound[0].get_or_bind_sockets(2).unwrap().is_empty());
    bound[0].close_worker_sockets(1);
    let reopened = bound[0].get_or_bind_sockets(1).unwrap();
    assert_eq!(
        reopened[0].local_addr().unwrap(),
        bound[0].address,
        "a restarted worker must listen on the same address"
    );
    bound[0].close();
    assert!(bound[0].get_or_bind_sockets(0).unwrap().is_empty());
}

#[test]
fn a_worker_that_ends_after_its_successor_has_started_leaves_the_port_open() {
    let bound = bind(&[listener("web", free_address())], 1, &[]).unwrap();
    let accepts = || TcpStream::connect(bound[0].address).is_ok();
    let running = watch::Sender::default();
    let (_, listeners) = watch::channel(Arc::clone(&bound));
    let (_, phase) = watch::channel(TrafficPhase::Serving);
    let start_worker = || RunningWorkerGuard::new(0, &running, &listeners, &phase);

    let first = start_worker();
    let successor = start_worker();
    drop(first);
    assert!(accepts());

    drop(successor);
    assert!(!accepts());
    assert!(running.borrow().is_empty());
}

#[test]
fn a_port_in_use_is_reported_with_a_hint() {
    let first = bind_one("web", free_address()).unwrap();
    let error = bind_one("web", first[0].address).unwrap_err();
    assert!(error.to_string().contains("stop the other process"), "{error}");
}

#[test]
fn a_listener_keeps_its_sockets_and_counters_when_settings_change() {
    let before = bind_one("web", free_address()).unwrap();
    before[0].counts.requests_total.store(7, Relaxed);
    let same = bind(&[listener("web", free_address())], 2, &before).unwrap();
    assert!(
        Arc::ptr_eq(&before[0], &same[0]),
        "an unchanged listener must be reused"
    );

    let fewer = ListenerSettings {
        connections_max: 5,
        ..listener("web", free_address())
    };
    let after = bind(&[fewer, listener("more", free_address())], 2, &before).unwrap();
    assert!(after[0].shares_sockets_with(&before[0]) && after[0].address == before[0].address);
    assert_eq!(
        (
            after[0].counts.requests_total.load(Relaxed),
            after[0].listener.connections_max
        ),
        (7, 5)
    );
    assert_ne!(after[1].address, after[0].address);
    retire(&before, &after);
    assert!(before[0].is_retired() && !after[0].is_retired());
    assert!(
        !after[0].get_or_bind_sockets(0).unwrap().is_empty(),
        "the sockets must stay open"
    );

    let none = bind(&[], 2, &after).unwrap();
    retire(&after, &none);
    assert!(after[0].is_retired() && after[0].get_or_bind_sockets(0).unwrap().is_empty());
}

/// Returns TLS settings. `required`: whether clients need a certificate; `None`: they are not asked for one.
fn tls(min_version: MinTlsVersion, required: Option<bool>) -> Option<ListenerTls> {
    let authorities = Authorities::from_pem(evenkeel_testing::CERTIFICATE_OF_VERSION_1.as_bytes()).unwrap();
    let clients = required.map(|required| ClientCertificates { authorities, required });
    let (certificates, default, protocols) = (Vec::new(), None, Vec::new());
    let server = TlsServerSettings {
        certificates,
        cluster_certificates: true,
        default,
        min_version,
        key_exchange: KeyExchangeGroup::DEFAULT.to_vec(),
        clients,
        protocols,
    };
    let server = Arc::new(TlsServer::new(server).unwrap());
    Some(ListenerTls {
        server,
        handshake_timeout: Duration::from_secs(10),
    })
}

#[test]
fn connections_from_before_a_change_of_tls_close_when_the_listener_is_removed() {
    let with_version = |version| {
        [ListenerSettings {
            tls: tls(version, None),
            ..listener("web", free_address())
        }]
    };
    let first = bind(&with_version(MinTlsVersion::Tls12), 1, &[]).unwrap();
    let second = bind(&with_version(MinTlsVersion::Tls13), 1, &first).unwrap();
    retire(&first, &second);
    assert!(!first[0].is_retired());
    retire(&second, &[]);
    assert!(first[0].is_retired() && second[0].is_retired());
}

#[test]
fn connections_close_if_the_listener_accepts_other_clients() {
    let (old, new) = (MinTlsVersion::Tls12, MinTlsVersion::Tls13);
    for (before, after, closes) in [
        (tls(old, None), tls(new, None), false),
        (tls(old, Some(true)), tls(new, Some(true)), false),
        (tls(old, None), tls(old, Some(true)), true),
        (tls(old, Some(false)), tls(old, Some(true)), true),
        (None, tls(old, None), true),
    ] {
        let with_tls = |tls| {
            [ListenerSettings {
                tls,
                ..listener("web", free_address())
            }]
        };
        let before = bind(&with_tls(before), 1, &[]).unwrap();
        let after = bind(&with_tls(after), 1, &before).unwrap();
        retire(&before, &after);
        assert!(after[0].shares_sockets_with(&before[0]));
        assert_eq!(before[0].is_retired(), closes, "{before:?}, then {after:?}");
    }
}

#[test]
fn a_renamed_listener_keeps_the_sockets_of_its_address() {
    let address = bind_one("web", free_address()).unwrap()[0].address;
    let before = bind_one("web", address).unwrap();
    let after = bind(&[listener("front", address)], 2, &before).unwrap();
    assert!(
        after[0].shares_sockets_with(&before[0]),
        "the sockets must stay open during the change"
    );
    let all_interfaces = SocketAddr::new([0, 0, 0, 0].into(), address.port());
    let wider = bind(&[listener("web", all_interfaces)], 2, &before).unwrap();
    assert!(
        !wider[0].shares_sockets_with(&before[0]),
        "a wider address on the same port needs new sockets"
    );
}

#[test]
fn a_failed_bind_leaves_existing_listeners_unchanged() {
    let others = ["one", "two"].map(|name| bind_one(name, free_address()).unwrap());
    let before = bind_one("web", free_address()).unwrap();
    let [first, second] = others.each_ref().map(|open| open[0].address);
    let listeners = [
        listener("web", first),
        listener("new", free_address()),
        listener("far", second),
    ];
    let ListenersError(errors) = bind(&listeners, 2, &before).unwrap_err();
    let failed = errors.iter().map(|error| match error {
        BindError::Socket { address, .. } => *address,
        other => panic!("{other}"),
    });
    assert_eq!(
        failed.collect::<Vec<_>>(),
        [first, second],
        "every failed address must be reported"
    );
    assert!(!before[0].is_retired() && !before[0].get_or_bind_sockets(0).unwrap().is_empty());
}

/// Returns the sockets of a listener as the process that replaces this one gets them.
fn inherit_from(old: &OpenListener) -> SharedSockets {
    let mut copies = SharedSockets::default();
    old.copy_to(&mut copies).unwrap();
    copies
}

#[test]
fn shared_sockets_are_all_used_whatever_the_number_of_workers() {
    let settings = [listener("web", free_address())];
    for (before, after, expected) in [(2, 2, &[1, 1][..]), (5, 2, &[3, 2]), (2, 3, &[1, 1, 0])] {
        let old = bind(&settings, before, &[]).unwrap();
        let mut inherited = inherit_from(&old[0]);
        let new = bind_inherited(&settings, after, &mut inherited).unwrap();
        assert_eq!((new[0].address, inherited.tcp_ports().len()), (old[0].address, 0));
        let sockets = new[0].lock_sockets();
        let ListenerSockets::Open(sockets) = &*sockets else {
            panic!("the listener is open")
        };
        assert_eq!(
            sockets.iter().map(Vec::len).collect::<Vec<_>>(),
            expected,
            "{before} workers, then {after}"
        );
    }
}

#[test]
fn a_listener_with_another_address_does_not_use_shared_sockets() {
    let old = bind_one("web", free_address()).unwrap();
    let mut inherited = inherit_from(&old[0]);
    let wider = SocketAddr::new([0, 0, 0, 0].into(), old[0].address.port());
    let new = bind_inherited(&[listener("web", wider)], 2, &mut inherited).unwrap();
    assert_eq!((new[0].address, inherited.tcp_ports().len()), (wider, 2));
}

/// Connects to an address, and returns which of the listeners gets the connection.
fn connect(address: SocketAddr, listeners: [&OpenListener; 2]) -> usize {
    let _client = TcpStream::connect(address).unwrap();
    let accepts = |listener: &&OpenListener| {
        let sockets = listener.lock_sockets();
        let ListenerSockets::Open(sockets) = &*sockets else {
            panic!("the listener is open")
        };
        sockets
            .iter()
            .flatten()
            .any(|socket| socket.kernel().unwrap().accept().is_ok())
    };
    let began = sys::now();
    loop {
        if let Some(index) = listeners.iter().position(accepts) {
            return index;
        }
        assert!(
            began.elapsed() < Duration::from_secs(30),
            "no listener gets the connection"
        );
        std::thread::yield_now();
    }
}

#[test]
fn a_more_specific_address_leaves_connections_to_the_old_peer_until_the_new_one_opens() {
    let old = bind_one("web", "0.0.0.0:0".parse().unwrap()).unwrap();
    let mut inherited = SharedSockets::for_running_peer();
    old[0].copy_to(&mut inherited).unwrap();
    let address = SocketAddr::new([127, 0, 0, 1].into(), old[0].address.port());
    let new = bind_inherited(&[listener("web", address)], 2, &mut inherited).unwrap();
    assert_eq!(connect(address, [&old[0], &new[0]]), 0);
    new[0].open_sockets().unwrap();
    assert_eq!(connect(address, [&old[0], &new[0]]), 1);
}

#[test]
fn connections_get_their_options_from_new_and_inherited_sockets() {
    let inherited = distribute_sockets(vec![TcpListener::bind(free_address()).unwrap()], 1)
        .unwrap()
        .remove(0)
        .remove(0);
    for socket in [StreamListener::open(free_address()).unwrap(), inherited] {
        let socket = socket.kernel().unwrap();
        let client = TcpStream::connect(socket.local_addr().unwrap()).unwrap();
        sys::tune_connection(&client);
        socket.set_nonblocking(false).unwrap();
        let (accepted, _) = socket.accept().unwrap();
        let (accepted, tuned) = (SockRef::from(&accepted), SockRef::from(&client));
        assert!(accepted.tcp_nodelay().unwrap() && accepted.keepalive().unwrap());
        assert_eq!(
            accepted.tcp_keepalive_time().unwrap(),
            tuned.tcp_keepalive_time().unwrap()
        );
    }
}

#[test]
fn open_connections_stay_and_see_the_newest_folders() {
    let name: FolderName = "site".parse().unwrap();
    let first = bind_one("web", free_address()).unwrap();

    let mut previous = Arc::clone(&first);
    for root in [Some("/srv/one"), Some("/srv/two"), None] {
        let folder = root.map(|root| StaticFolder {
            name: name.clone(),
            root: SettingPath::unconfined(root.into()),
        });
        let mut settings = listener("web", free_address());
        settings.protocol = Protocol::Http(HttpSettings {
            folders: folder.as_slice().into(),
            ..HttpSettings::default()
        });
        let current = bind(&[settings], 2, &previous).unwrap();
        retire(&previous, &current);
        previous = current;

        assert!(!first[0].is_retired());
        assert_eq!(first[0].current_folder(&name), folder.as_ref());
    }
}

#[test]
fn a_probe_tells_own_ports_from_busy_ones() {
    let open = bind_one("web", free_address()).unwrap();
    let address = open[0].address;
    let same_port = SocketAddr::new([127, 0, 0, 2].into(), address.port());
    let settings = listener("web", address);

    assert!(matches!(settings.probe(&[]), Err(BindError::Socket { .. })));
    settings.probe(&inherit_from(&open[0]).tcp_addresses()).unwrap();
    settings.probe(&[same_port]).unwrap();
}

#[test]
fn a_probe_tests_the_access_log_without_creating_it() {
    let folder = tempfile::tempdir().unwrap();
    for (file, can_open) in [("access.log", true), ("none/access.log", false), ("", false)] {
        let mut settings = listener("web", free_address());
        let to = format!("file:{}/{file}", folder.path().display()).parse().unwrap();
        settings.access_log = Some(AccessLogSettings {
            to,
            ..defaults(AccessLogSettings::read)
        });
        assert_eq!(settings.probe(&[]).is_ok(), can_open, "{file}");
    }
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
}
