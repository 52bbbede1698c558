use std::collections::BTreeMap;
use std::fs;
use std::process::{Command as StdCommand, Stdio};

use evenkeel_core::sys::Rng;
use evenkeel_core::sys::command::{ENDS_WITHIN, PATH};
use rustix::process::{Pid, Signal};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::*;
use crate::fence::samples::{effect, node, server, term};
use crate::{Executor, ExecutorRequest, ExecutorResponse};

/// A folder with a script, in which the script and its driver write their files.
struct Setup {
    folder: TempDir,
}

impl Setup {
    fn new(script: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("script"), script).unwrap();
        Self { folder }
    }

    fn settings(&self) -> ExecSettings {
        settings(self.folder.path())
    }

    fn exec(&self) -> Exec {
        Exec::new(self.settings())
    }

    fn exec_with_timeout(&self, timeout: Duration) -> Exec {
        let mut settings = self.settings();
        settings.program.timeout = timeout;
        Exec::new(settings)
    }

    async fn act(&self, action: DriverAction) -> Result<EffectResult, EffectError> {
        self.exec().act(&effect((2, 7), action)).await
    }

    fn spawn_act(&self, effect: &Effect) -> JoinHandle<Result<EffectResult, EffectError>> {
        let (exec, effect) = (self.exec(), effect.clone());
        tokio::spawn(async move { exec.act(&effect).await })
    }

    /// Returns the content of a file that the script writes, or an empty text if there is no such file yet.
    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.folder.path().join(name)).unwrap_or_default()
    }

    fn write(&self, name: &str) {
        fs::write(self.folder.path().join(name), "").unwrap();
    }

    async fn wait_until(&self, condition: impl Fn(&Self) -> bool) {
        while !condition(self) {
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Returns the processes whose ids the script wrote to the file `processes`.
    fn processes(&self) -> Vec<Pid> {
        let ids = self.read("processes");
        ids.lines()
            .map(|id| Pid::from_raw(id.parse().unwrap()).unwrap())
            .collect()
    }
}

/// Kills the processes that the script left running.
impl Drop for Setup {
    fn drop(&mut self) {
        for process in self.processes().into_iter().filter(|process| is_running(*process)) {
            let _ = rustix::process::kill_process(process, Signal::KILL);
        }
    }
}

fn settings(folder: &Path) -> ExecSettings {
    let text = |path: &Path| path.to_str().unwrap().to_owned();
    let program = Program {
        // The shell reads the script. Executing it directly could fail: while another thread forks, the new process may
        // still have the script open for writing.
        command: vec!["/bin/sh".to_owned(), text(&folder.join("script"))],
        environment: BTreeMap::from([("FOLDER".to_owned(), text(folder))]),
        timeout: Duration::from_secs(60),
    };
    ExecSettings {
        program,
        probes: false,
        locates: false,
        folder: folder.join("driver"),
    }
}

/// Returns whether a process is running. Zombies do not count.
fn is_running(process: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{}/stat", process.as_raw_nonzero())).unwrap_or_default();
    stat.rsplit_once(") ")
        .is_some_and(|(_, state)| !state.starts_with(['Z', 'X']))
}

/// Saves its input and its process id, and waits for the file `go` between the log entries `began` and `ended`.
const WAITING_SCRIPT: &str = r#"
    cat >> "$FOLDER/inputs"; echo >> "$FOLDER/inputs"
    echo $$ >> "$FOLDER/processes"
    echo began >> "$FOLDER/log"
    until test -e "$FOLDER/go"; do sleep 0.02; done
    echo ended >> "$FOLDER/log"
"#;

#[tokio::test]
async fn the_command_reads_the_effect_as_json() {
    let setup = Setup::new(r#"cat > "$FOLDER/input""#);
    let sent = Effect {
        again: true,
        ..effect((2, 7), DriverAction::Switch)
    };
    assert_eq!(setup.exec().act(&sent).await, Ok(EffectResult::default()));
    let input: serde_json::Value = serde_json::from_str(&setup.read("input")).unwrap();
    let expected = serde_json::json!({
        "action": "switch",
        "intent": "i7",
        "term": 2,
        "node": {"id": "web-1", "pool": "web", "region": "eu-west", "address": "10.0.1.10:8000"},
        "from": {"id": "host-1", "address": "10.0.0.1", "labels": {"rack": "7"}},
        "to": {"id": "host-2", "address": "10.0.0.2:51820", "labels": {"rack": "7"}},
        "again": true,
    });
    assert_eq!(input, expected);
    // A shorter input must not end with the rest of the longer one before it.
    let short = Effect {
        from: None,
        to: None,
        ..sent
    };
    assert_eq!(setup.exec().act(&short).await, Ok(EffectResult::default()));
    assert_eq!(serde_json::from_str::<Effect>(&setup.read("input")).unwrap(), short);
}

#[tokio::test]
async fn the_command_inherits_nothing_from_the_peer() {
    let setup = Setup::new(
        r#"
        tr '\0' '\n' < /proc/$$/environ > "$FOLDER/environment"
        pwd > "$FOLDER/where"
        cat /proc/$$/stat > "$FOLDER/stat"
        ls -l /proc/$$/fd > "$FOLDER/open"
        "#,
    );
    setup.act(DriverAction::Switch).await.unwrap();
    let environment = setup.read("environment");
    let mut names: Vec<_> = environment.lines().filter_map(|line| line.split_once('=')).collect();
    names.sort_unstable();
    assert_eq!(
        names,
        [("FOLDER", setup.folder.path().to_str().unwrap()), ("PATH", PATH)]
    );
    assert_eq!(setup.read("where"), "/\n");
    let stat = setup.read("stat");
    let (id, rest) = stat.split_once(" (").unwrap();
    let group = rest.rsplit_once(") ").unwrap().1.split(' ').nth(2).unwrap();
    assert_eq!(id, group, "the command must have its own process group");
}

#[tokio::test]
async fn path_in_the_settings_replaces_the_default_path() {
    let setup = Setup::new(r#"echo "$PATH" > "$FOLDER/path""#);
    let mut settings = setup.settings();
    settings
        .program
        .environment
        .insert("PATH".to_owned(), "/nowhere".to_owned());
    Exec::new(settings)
        .act(&effect((2, 7), DriverAction::Switch))
        .await
        .unwrap();
    assert_eq!(setup.read("path"), "/nowhere\n");
}

#[tokio::test]
async fn output_and_exit_status_determine_the_result() {
    let setup = Setup::new(r#"printf %s "$SAY"; printf %b "$COMPLAIN" >&2; exit "$STATUS""#);
    let run = async |stdout: &str, stderr: &str, status: &str| {
        let mut settings = setup.settings();
        for (name, value) in [("SAY", stdout), ("COMPLAIN", stderr), ("STATUS", status)] {
            settings.program.environment.insert(name.to_owned(), value.to_owned());
        }
        Exec::new(settings).act(&effect((2, 7), DriverAction::Start)).await
    };
    for (stdout, address, note) in [
        ("", None, ""),
        (" \n", None, ""),
        ("{}", None, ""),
        (r#"{"note": "two\nlines\u001b[2J"} "#, None, "two lines?[2J"),
        (
            r#"{"address": "10.0.1.11:8000", "note": null}"#,
            Some("10.0.1.11:8000"),
            "",
        ),
        (
            r#"{"address": "https://Web.Example", "note": "on"}"#,
            Some("https://web.example:443"),
            "on",
        ),
    ] {
        let expected = EffectResult {
            address: address.map(str::to_owned),
            note: note.to_owned(),
        };
        // Standard error is ignored if the command succeeds.
        assert_eq!(run(stdout, "warning", "0").await, Ok(expected), "{stdout}");
    }
    for (stdout, stderr, status, expected) in [
        (
            "",
            "first\\nlast\\033[31m line\\n\\n",
            "3",
            "exit status: 3: last?[31m line",
        ),
        ("", "", "1", "exit status: 1"),
        (
            r#"{"error": "no such host"}"#,
            "trace",
            "1",
            "exit status: 1: no such host",
        ),
        ("half a thing", "disk full", "1", "exit status: 1: disk full"),
        (r#"{"error": "no such host"}"#, "", "0", "no such host"),
        (r#"{"error": ""}"#, "", "0", "it reported a failure without a reason"),
        (r#"{"adress": "10.0.1.11:8000"}"#, "", "0", "unknown field `adress`"),
        (
            r#"{"address": "10.0.1.11"}"#,
            "",
            "0",
            "printed an invalid address: the port is missing",
        ),
        ("done", "", "0", "not the expected JSON"),
        ("[]", "", "0", "not the expected JSON"),
        ("{} {}", "", "0", "not the expected JSON"),
    ] {
        let error = run(stdout, stderr, status).await.unwrap_err().why;
        assert!(
            error.starts_with("command /bin/sh, called to start node web-1: ") && error.contains(expected),
            "{stdout}: {error}"
        );
    }
}

#[tokio::test]
async fn a_command_killed_by_a_signal_has_failed() {
    let setup = Setup::new("kill -KILL $$");
    let error = setup.act(DriverAction::Switch).await.unwrap_err().why;
    assert!(error.contains("signal: 9"), "{error}");
}

#[tokio::test]
async fn long_notes_are_truncated() {
    let setup = Setup::new(r#"printf '{"note": "%05000d"}' 0"#);
    assert_eq!(
        setup.act(DriverAction::Switch).await.unwrap().note.chars().count(),
        evenkeel_core::model::bounds::WORDS_CHARS_MAX
    );
}

#[tokio::test]
async fn errors_say_why_a_command_cannot_run() {
    let setup = Setup::new("");
    let folder = setup.folder.path().to_str().unwrap().to_owned();
    for (command, expected) in [
        (vec![], "no command is set"),
        (vec!["sh".to_owned()], "not an absolute path"),
        (vec![format!("{folder}/missing")], "No such file"),
        (vec![format!("{folder}/script")], "Permission denied"),
    ] {
        let mut settings = setup.settings();
        settings.program.command = command;
        let exec = Exec::new(settings);
        let error = exec.act(&effect((2, 7), DriverAction::Switch)).await.unwrap_err().why;
        assert!(error.contains(expected), "{error}");
        let failing = exec.usage().await.unwrap_err().why;
        assert!(failing.contains(expected), "{failing}");
    }
    let mut settings = setup.settings();
    settings.program.command = vec![folder];
    let exec = Exec::new(settings);
    assert!(exec.usage().await.unwrap_err().why.contains("cannot be run"));
    assert_eq!(setup.exec().usage().await, Ok(Vec::new()));
}

#[tokio::test]
async fn a_timeout_terminates_the_command_and_its_child_processes() {
    let setup = Setup::new(
        r#"
        trap 'echo bye > "$FOLDER/bye"; exit 0' TERM
        sleep 1000 & echo $! >> "$FOLDER/processes"
        sh -c 'echo $$ >> "$FOLDER/processes"; sleep 1000' & wait
        "#,
    );
    let began = sys::now();
    let error = setup
        .exec_with_timeout(Duration::from_secs(2))
        .act(&effect((2, 7), DriverAction::Switch))
        .await
        .unwrap_err()
        .why;
    assert!(error.contains("did not finish within 2 s"), "{error}");
    assert!(
        sys::now() - began < Duration::from_secs(2) + ENDS_WITHIN,
        "the driver must not wait for processes that have ended"
    );
    assert_eq!(setup.read("bye"), "bye\n");
    let processes = setup.processes();
    assert_eq!(processes.len(), 2);
    assert!(processes.into_iter().all(|process| !is_running(process)));
}

#[tokio::test]
async fn a_command_that_ignores_sigterm_is_killed() {
    let setup = Setup::new(
        r#"
        trap '' TERM
        echo $$ >> "$FOLDER/processes"
        sleep 1000 & echo $! >> "$FOLDER/processes"
        while :; do sleep 1000; done
        "#,
    );
    let began = sys::now();
    let error = setup
        .exec_with_timeout(Duration::from_secs(1))
        .act(&effect((2, 7), DriverAction::Switch))
        .await
        .unwrap_err()
        .why;
    assert!(error.contains("did not finish within 1 s"), "{error}");
    assert!(
        sys::now() - began >= Duration::from_secs(1) + ENDS_WITHIN,
        "the command must have time to stop before it is killed"
    );
    let processes = setup.processes();
    assert_eq!(processes.len(), 2);
    setup
        .wait_until(|_| processes.iter().all(|process| !is_running(*process)))
        .await;
}

#[tokio::test]
async fn a_command_with_too_much_output_is_stopped() {
    for (script, stream) in [
        ("echo $$ >> $FOLDER/processes; exec yes", "output"),
        ("exec yes >&2", "error"),
    ] {
        let setup = Setup::new(script);
        let error = setup.act(DriverAction::Switch).await.unwrap_err().why;
        assert!(
            error.contains(&format!("more than 64 KiB to standard {stream}")),
            "{error}"
        );
        assert!(setup.processes().into_iter().all(|process| !is_running(process)));
    }
}

#[tokio::test]
async fn background_processes_delay_neither_the_result_nor_the_next_command() {
    // The shell gives background processes another standard input, but they keep the standard output open.
    let setup = Setup::new(
        r#"
        sleep 1000 & echo $! >> "$FOLDER/processes"
        echo '{"note": "started"}'
        "#,
    );
    for _ in 0..2 {
        assert_eq!(setup.act(DriverAction::Start).await.unwrap().note, "started");
    }
    let processes = setup.processes();
    assert!(processes.len() == 2 && processes.into_iter().all(is_running));
}

#[tokio::test]
async fn the_next_command_waits_while_a_process_holds_the_input_of_the_last_one() {
    let setup = Setup::new(
        r#"
        exec 3<&0
        sleep 1000 <&3 & echo $! >> "$FOLDER/processes"
        "#,
    );
    setup.act(DriverAction::Start).await.unwrap();
    let stop = effect((2, 7), DriverAction::Stop);
    let error = setup
        .exec_with_timeout(Duration::from_millis(300))
        .act(&stop)
        .await
        .unwrap_err()
        .why;
    assert!(
        error.contains("an earlier command for this node") && error.contains("command-web-1.json"),
        "{error}"
    );
    let input: Effect = serde_json::from_str(&setup.read("driver/command-web-1.json")).unwrap();
    assert_eq!(
        input.action,
        DriverAction::Start,
        "the input of the earlier command must not be overwritten"
    );
    assert_eq!(setup.processes().len(), 1);
    // Commands for other nodes do not wait.
    let mut other_node = stop.clone();
    other_node.node.id = node("web-2");
    setup.exec().act(&other_node).await.unwrap();
    let second = setup.spawn_act(&stop);
    rustix::process::kill_process(setup.processes()[0], Signal::KILL).unwrap();
    assert_eq!(second.await.unwrap(), Ok(EffectResult::default()));
}

#[tokio::test]
async fn a_command_continues_after_cancellation_and_the_next_one_waits() {
    let setup = Setup::new(WAITING_SCRIPT);
    let first = setup.spawn_act(&effect((2, 7), DriverAction::Switch));
    setup.wait_until(|setup| setup.read("log") == "began\n").await;
    first.abort();
    assert!(first.await.unwrap_err().is_cancelled());
    let again = Effect {
        again: true,
        ..effect((3, 7), DriverAction::Switch)
    };
    let error = setup
        .exec_with_timeout(Duration::from_millis(300))
        .act(&again)
        .await
        .unwrap_err()
        .why;
    assert!(error.contains("an earlier command for this node"), "{error}");
    let second = setup.spawn_act(&again);
    assert_eq!(setup.read("log"), "began\n");
    setup.write("go");
    second.await.unwrap().unwrap();
    assert_eq!(setup.read("log"), "began\nended\nbegan\nended\n");
    let inputs: Vec<Effect> = setup
        .read("inputs")
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(inputs, [effect((2, 7), DriverAction::Switch), again]);
}

fn executor(folder: &Path) -> Executor {
    let driver: Arc<dyn Driver> = Arc::new(Exec::new(settings(folder)));
    Executor::new(
        BTreeMap::from([("vpn".parse().unwrap(), driver)]),
        folder.join("fences"),
        Rng::from_seed(1),
    )
}

fn switch(of_term: u64) -> ExecutorRequest {
    ExecutorRequest::Act {
        driver: "vpn".parse().unwrap(),
        effect: Box::new(effect((of_term, 7), DriverAction::Switch)),
    }
}

/// Requests a switch and returns the response. Creates the fence if it is missing, and retries if the disk is too slow.
async fn request_switch(executor: &Executor, of_term: u64) -> ExecutorResponse {
    loop {
        match executor.order(switch(of_term)).await {
            ExecutorResponse::NoFence { challenge } => {
                executor
                    .order(ExecutorRequest::Fence {
                        node: node("web-1"),
                        term: term(of_term),
                        challenge,
                    })
                    .await;
            }
            ExecutorResponse::Unable { .. } => {}
            response => return response,
        }
    }
}

const PEER: &str = "the_peer_that_is_killed";

/// Runs a peer in a separate process. Does nothing if the folder has no script.
#[tokio::test]
#[ignore = "no test: the peer that another test kills"]
async fn the_peer_that_is_killed() {
    let folder = std::env::current_dir().unwrap();
    if folder.join("script").exists() {
        let executor = executor(&folder);
        while request_switch(&executor, 2).await == ExecutorResponse::Running {}
    }
}

#[tokio::test]
async fn a_restarted_peer_waits_for_the_command_of_the_killed_peer() {
    let setup = Setup::new(WAITING_SCRIPT);
    let path = module_path!().split_once("::").unwrap().1;
    let mut peer = StdCommand::new(std::env::current_exe().unwrap())
        .args(["--ignored", "--exact", "--nocapture", &format!("{path}::{PEER}")])
        .current_dir(setup.folder.path())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    setup.wait_until(|setup| setup.read("log") == "began\n").await;
    peer.kill().unwrap();
    peer.wait().unwrap();
    let first = setup.processes()[0];
    assert!(is_running(first));

    // Start the peer again.
    let executor = executor(setup.folder.path());
    for _ in 0..2 {
        // Each request takes longer than a command needs to start.
        assert_eq!(request_switch(&executor, 3).await, ExecutorResponse::Running);
    }
    assert!(is_running(first));
    assert_eq!(setup.read("log"), "began\n");
    setup.write("go");
    let mut response = ExecutorResponse::Running;
    while response == ExecutorResponse::Running {
        response = request_switch(&executor, 3).await;
    }
    assert_eq!(response, ExecutorResponse::Done(EffectResult::default()));
    assert_eq!(setup.read("log"), "began\nended\nbegan\nended\n");
    let inputs: Vec<Effect> = setup
        .read("inputs")
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let again = Effect {
        again: true,
        ..effect((3, 7), DriverAction::Switch)
    };
    assert_eq!(inputs, [effect((2, 7), DriverAction::Switch), again]);
}

#[tokio::test]
async fn servers_are_probed_over_tcp_unless_the_command_supports_probes() {
    let setup = Setup::new(r#"cat >> "$FOLDER/input""#);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let open = listener.local_addr().unwrap();
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let probe = async |address: &str| {
        let to = Some(server("host-2", address));
        setup
            .exec()
            .act(&Effect {
                to,
                ..effect((2, 7), DriverAction::Probe)
            })
            .await
    };
    assert_eq!(
        probe(&open.to_string()).await.unwrap().note,
        format!("server host-2 accepts connections at {open}")
    );
    let by_name = probe(&format!("localhost:{}", open.port())).await.unwrap();
    assert_eq!(
        by_name.note,
        format!("server host-2 accepts connections at localhost:{}", open.port())
    );
    let error = probe(&closed.to_string()).await.unwrap_err().why;
    assert!(
        error.contains(&format!("cannot connect to server host-2 at {closed}: ")),
        "{error}"
    );
    assert_eq!(
        probe("127.0.0.1").await.unwrap().note,
        "not probed: 127.0.0.1 has no port to connect to"
    );
    assert!(probe("http://nonsense").await.unwrap_err().why.contains("scheme"));
    let nowhere = Effect {
        to: None,
        ..effect((2, 7), DriverAction::Probe)
    };
    assert_eq!(
        setup.exec().act(&nowhere).await.unwrap().note,
        "not probed: the plan has no server"
    );
    assert_eq!(setup.read("input"), "", "the command must not run");

    let exec = Exec::new(ExecSettings {
        probes: true,
        ..setup.settings()
    });
    exec.act(&effect((2, 7), DriverAction::Probe)).await.unwrap();
    assert_eq!(
        serde_json::from_str::<Effect>(&setup.read("input")).unwrap(),
        effect((2, 7), DriverAction::Probe)
    );
}

#[test]
fn debug_output_hides_secrets() {
    let setup = Setup::new("");
    let mut settings = setup.settings();
    settings
        .program
        .environment
        .insert("TOKEN".to_owned(), "hunter2".to_owned());
    settings.program.command.push("--password=hunter2".to_owned());
    for shown in [format!("{settings:?}"), format!("{:?}", Exec::new(settings))] {
        assert!(
            shown.contains("TOKEN") && shown.contains("/bin/sh") && !shown.contains("hunter2"),
            "{shown}"
        );
    }
}
