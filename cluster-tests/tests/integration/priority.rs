//! The cluster thread runs before the others, if its process may raise priorities.

use std::collections::BTreeMap;
use std::fs;

use cluster_tests::need;
use cluster_tests::peer::Peer;
use cluster_tests::wait::wait_until;
use rustix::process::{Pid, getpriority_process};

#[test]
#[ignore = "system: needs root"]
fn only_the_cluster_thread_has_a_raised_priority() {
    need::root();
    let folder = tempfile::tempdir().unwrap();
    let of_command = folder.path().join("nice");
    let settings = format!(
        r"
        [peer]
        data_dir = {:?}
        workers = 2

        [api]
        listen = '127.0.0.1:0'

        [[listener]]
        name = 'web'
        listen = '127.0.0.1:0'
        pool = 'web'

        [[command]]
        name = 'look'
        command = ['/bin/sh', '-c', '/usr/bin/nice > {}']

        [[pool]]
        name = 'web'
        nodes = ['127.0.0.1:9']
        health = {{ type = 'exec', command = 'look' }}
        ",
        folder.path().join("data"),
        of_command.display()
    );
    let peer = Peer::start_file(&settings, &[]);
    let read = || fs::read_to_string(&of_command).ok()?.trim().parse::<i32>().ok();
    let usual = getpriority_process(None).unwrap();
    wait_until("the usual priority of the command", || read() == Some(usual));
    // The cluster thread has the usual priority for the moment in which it starts a command.
    wait_until("the priorities of the threads", || {
        let threads = fs::read_dir(format!("/proc/{}/task", peer.pid()))
            .unwrap()
            .flatten()
            .filter_map(|thread| {
                let nice = getpriority_process(Pid::from_raw(thread.file_name().to_str()?.parse().ok()?)).ok()?;
                Some((fs::read_to_string(thread.path().join("comm")).ok()?, nice))
            });
        let raised: BTreeMap<String, i32> = threads.filter(|(_, nice)| *nice != usual).collect();
        raised == BTreeMap::from([("cluster\n".to_owned(), -10)])
    });
}
