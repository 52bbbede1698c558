//! Controls a headless Chromium over its DevTools protocol (<https://chromedevtools.github.io/devtools-protocol/>), so
//! that tests use pages as readers do: with mouse and keyboard.
//!
//! The messages are JSON objects that end with a zero byte, on a pair of pipes. Chromium exits when the pipes close. It
//! resolves no host names, so pages can reach only addresses on loopback.

use std::cell::{Cell, RefCell};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::need;
use crate::wait::{self, wait_for};

/// Time limit for a response of the browser.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for a page to show something.
const PAGE_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum number of messages that wait to be read.
const MESSAGES_MAX: usize = 4_096;
/// Starts the program in `$0` with the pipes on the file descriptors that Chromium reads and writes.
const WITH_PIPES: &str = "exec \"$0\" \"$@\" 3<&0 4>&1 0</dev/null 1>/dev/null 2>&1";

/// A function that returns the center of an element in the visible part of the page; `null`: there is no such element.
const FIND_CENTER: &str = "selector => {
    const found = document.querySelector(selector);
    if (!found) return null;
    found.scrollIntoView({ block: 'center' });
    const box = found.getBoundingClientRect();
    return [box.x + box.width / 2, box.y + box.height / 2];
}";

/// A running browser.
#[derive(Debug)]
pub struct Chromium {
    process: Child,
    input: RefCell<Option<ChildStdin>>,
    messages: Receiver<Value>,
    last_id: Cell<u64>,
    // Removed after the browser has ended.
    _profile: TempDir,
}

/// An open tab.
#[derive(Debug)]
pub struct Tab<'b> {
    browser: &'b Chromium,
    session: String,
    clicks: Cell<usize>,
}

/// A key on the keyboard.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Key {
    /// Moves the focus to the next element.
    Tab,
    /// Follows a link, or presses a button.
    Enter,
}

impl Chromium {
    /// Starts a browser.
    #[track_caller]
    pub fn start() -> Self {
        let program = need::program("chromium");
        let profile = tempfile::tempdir().expect("can create a temporary folder");
        need::root();
        // As root it would raise the priority of its threads over that of the peers. With a lower priority than
        // theirs, it would get almost no CPU time on a busy machine.
        let mut process = Command::new("setpriv")
            .args(["--bounding-set=-sys_nice", "sh", "-c", WITH_PIPES])
            .arg(program)
            .args([
                "--headless=new",
                "--remote-debugging-pipe",
                "--no-sandbox",
                "--disable-gpu",
                "--no-first-run",
            ])
            .args([
                "--disable-dev-shm-usage",
                "--disable-background-networking",
                "--disable-component-update",
            ])
            .args([
                "--disable-sync",
                "--hide-scrollbars",
                "--force-color-profile=srgb",
                "--lang=en-US",
            ])
            // Tests make their own certificates.
            .arg("--ignore-certificate-errors")
            .arg("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost")
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .arg("about:blank")
            .env("TZ", "Europe/Berlin")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("a shell starts");
        let output = process.stdout.take().expect("the output is piped");
        let (sender, messages) = sync_channel(MESSAGES_MAX);
        thread::spawn(move || {
            for message in read_messages(output) {
                if sender.send(message).is_err() {
                    return;
                }
            }
        });
        let input = RefCell::new(process.stdin.take());
        Self {
            process,
            input,
            messages,
            last_id: Cell::new(0),
            _profile: profile,
        }
    }

    /// Opens a page in a new tab, with the size of a laptop's screen.
    #[track_caller]
    pub fn open(&self, address: &str) -> Tab<'_> {
        let target = self.call(None, "Target.createTarget", &json!({ "url": "about:blank" }));
        let attached = self.call(
            None,
            "Target.attachToTarget",
            &json!({ "targetId": target["targetId"], "flatten": true }),
        );
        let session = attached["sessionId"]
            .as_str()
            .expect("the tab has a session")
            .to_owned();
        let tab = Tab {
            browser: self,
            session,
            clicks: Cell::new(0),
        };
        tab.resize(1_280, false);
        tab.go_to(address);
        tab
    }

    /// Sends a command, and returns its result.
    #[track_caller]
    fn call(&self, session: Option<&str>, method: &str, parameters: &Value) -> Value {
        let id = self.last_id.get() + 1;
        self.last_id.set(id);
        let mut message = json!({ "id": id, "method": method, "params": parameters });
        if let Some(session) = session {
            message["sessionId"] = json!(session);
        }
        let mut input = self.input.borrow_mut();
        let input = input.as_mut().expect("the pipe is open until the end");
        input
            .write_all(format!("{message}\0").as_bytes())
            .expect("the browser reads its commands");
        loop {
            let received = self.messages.recv_timeout(RESPONSE_TIMEOUT);
            let message = received.unwrap_or_else(|error| panic!("{method}: no response from the browser: {error}"));
            if message["id"] == id {
                // A navigation cancels a poll of `wait_for_script`, which then asks the next page.
                let is_poll = method == "Runtime.evaluate" && parameters["awaitPromise"].is_null();
                let is_canceled = is_poll && message["error"]["message"] == "Inspected target navigated or closed";
                assert!(
                    message["error"].is_null() || is_canceled,
                    "{method}: {}",
                    message["error"]
                );
                return message["result"].clone();
            }
        }
    }
}

impl Drop for Chromium {
    fn drop(&mut self) {
        self.input.borrow_mut().take();
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn read_messages(output: ChildStdout) -> impl Iterator<Item = Value> {
    let parts = BufReader::new(output).split(0).map_while(Result::ok);
    parts.filter_map(|message| serde_json::from_slice(&message).ok())
}

impl Tab<'_> {
    #[track_caller]
    fn call(&self, method: &str, parameters: &Value) -> Value {
        self.browser.call(Some(&self.session), method, parameters)
    }

    /// Loads another page, and waits until it is complete.
    #[track_caller]
    pub fn go_to(&self, address: &str) {
        self.call("Page.navigate", &json!({ "url": address }));
        // Redirects lead to other addresses, so the old page is recognized by its address.
        self.wait_for_script(
            &format!("{address} to load"),
            "document.readyState === 'complete' && location.href !== 'about:blank'",
        );
    }

    /// Sets the width of the page in pixels, and whether the reader prefers dark colors.
    #[track_caller]
    pub fn resize(&self, width: u32, is_dark: bool) {
        let height = if width < 600 { 844 } else { 900 };
        let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600 });
        self.call("Emulation.setDeviceMetricsOverride", &size);
        let scheme = if is_dark { "dark" } else { "light" };
        let features = json!([{ "name": "prefers-color-scheme", "value": scheme }]);
        self.call("Emulation.setEmulatedMedia", &json!({ "features": features }));
    }

    /// Returns the value of a JavaScript expression, and waits for it if it is a promise.
    #[track_caller]
    pub fn evaluate(&self, script: &str) -> Value {
        let parameters = json!({ "expression": script, "returnByValue": true, "awaitPromise": true });
        let result = self.call("Runtime.evaluate", &parameters);
        assert!(
            result["exceptionDetails"].is_null(),
            "{script}: {}",
            result["exceptionDetails"]
        );
        result["result"]["value"].clone()
    }

    /// Returns the text of the page that readers see.
    #[track_caller]
    pub fn text(&self) -> String {
        self.evaluate("document.body.innerText")
            .as_str()
            .unwrap_or_default()
            .to_owned()
    }

    /// Returns the address of the page.
    #[track_caller]
    pub fn address(&self) -> String {
        self.evaluate("location.href").as_str().unwrap_or_default().to_owned()
    }

    /// Waits until the page shows this text.
    #[track_caller]
    pub fn wait_for_text(&self, text: &str) {
        self.wait_for_script(
            &format!("the text {text:?}"),
            &format!("document.body.innerText.includes({})", json!(text)),
        );
    }

    /// Waits until the reader sees the page. Before that, the browser ignores input, and gives no element the focus.
    #[track_caller]
    fn wait_for_paint(&self) {
        let is_painted = "document.readyState === 'complete' && performance.getEntriesByType('paint').length > 0";
        self.wait_for_script("the page to be painted", is_painted);
    }

    /// Waits until a JavaScript expression is true. `what` describes the condition.
    #[track_caller]
    pub fn wait_for_script(&self, what: &str, script: &str) {
        let begin = evenkeel::sys::now();
        let is_true = || {
            // While a page loads, there is no document to ask.
            let parameters = json!({ "expression": format!("!!document.body && !!({script})"), "returnByValue": true });
            self.call("Runtime.evaluate", &parameters)["result"]["value"] == true
        };
        while !is_true() {
            if begin.elapsed() > PAGE_TIMEOUT {
                panic!("waited in vain for {what} at {}:\n{}", self.address(), self.text());
            }
            wait::pause(Duration::from_millis(20));
        }
    }

    /// Clicks the first element that matches a CSS selector, with the mouse.
    #[track_caller]
    pub fn click(&self, selector: &str) {
        let find = format!("({FIND_CENTER})({})", json!(selector));
        let (place, _) = wait_for(&format!("an element {selector}"), PAGE_TIMEOUT, || {
            // Before that, the element may still move.
            self.wait_for_paint();
            let place = self.evaluate(&find);
            Some((place[0].as_f64()?, place[1].as_f64()?))
        });
        for kind in ["mouseMoved", "mousePressed", "mouseReleased"] {
            let button = if kind == "mouseMoved" { "none" } else { "left" };
            let event = json!({ "type": kind, "x": place.0, "y": place.1, "button": button, "clickCount": 1 });
            self.call("Input.dispatchMouseEvent", &event);
        }
        self.clicks.set(self.clicks.get() + 1);
    }

    /// Returns the number of clicks in this tab.
    pub fn clicks(&self) -> usize {
        self.clicks.get()
    }

    /// Presses a key.
    #[track_caller]
    pub fn press(&self, key: Key) {
        self.wait_for_paint();
        let (name, code, text) = match key {
            Key::Tab => ("Tab", 9, None),
            Key::Enter => ("Enter", 13, Some("\r")),
        };
        let mut event = json!({ "type": "keyDown", "key": name, "code": name, "windowsVirtualKeyCode": code });
        if let Some(text) = text {
            event["text"] = json!(text);
        }
        self.call("Input.dispatchKeyEvent", &event);
        event["type"] = json!("keyUp");
        self.call("Input.dispatchKeyEvent", &event);
    }

    /// Presses Tab until the focus is on an element with this text.
    #[track_caller]
    pub fn focus_by_keyboard(&self, text: &str) {
        for _ in 0..200 {
            self.press(Key::Tab);
            if self.evaluate("document.activeElement.innerText") == text {
                return;
            }
        }
        panic!("the focus never reaches {text:?}:\n{}", self.text());
    }

    /// Types into the element that has the focus.
    #[track_caller]
    pub fn type_text(&self, text: &str) {
        self.wait_for_paint();
        self.call("Input.insertText", &json!({ "text": text }));
    }

    /// Makes this tab the visible one.
    #[track_caller]
    pub fn bring_to_front(&self) {
        self.call("Page.bringToFront", &json!({}));
    }

    /// Saves an image of the visible part of the page as a PNG file.
    #[track_caller]
    pub fn save_screenshot(&self, file: &Path) {
        let image = self.call("Page.captureScreenshot", &json!({ "format": "png" }));
        let image = STANDARD
            .decode(image["data"].as_str().unwrap_or_default())
            .expect("the image is in Base64");
        std::fs::write(file, image).expect("can write the image");
    }
}

impl Drop for Tab<'_> {
    fn drop(&mut self) {
        if !thread::panicking() {
            self.call("Page.close", &json!({}));
        }
    }
}
