//! Chromium, driven through chromedriver: WebDriver is JSON over HTTP.

use std::net::TcpStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, geteuid};
use serde_json::{Value, json};
use ureq::Body;
use ureq::http::Response;

use crate::{Tool, http, ports, wait};

/// It talks to nobody but the pages that it is given.
const FLAGS: &str = "--headless=new --disable-gpu --disable-quic --no-first-run --disable-background-networking --disable-component-update \
                     --disable-sync --hide-scrollbars";
const TIMEOUT: Duration = Duration::from_secs(120);

/// A browser with one tab. It ends with this value.
#[derive(Debug)]
pub struct Browser {
    driver: Child,
    port: u16,
    /// The path of all calls.
    session: String,
}

impl Browser {
    /// Its profile is in `dir`.
    pub fn start(dir: &Path) -> Result<Self> {
        let port: u16 = ports::free()?;
        let mut command = Command::new("chromedriver");
        command
            .arg(format!("--port={port}"))
            .process_group(0)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let mut browser = Self {
            driver: command
                .spawn()
                .context("cannot run chromedriver: install chromium and chromium-driver")?,
            port,
            session: String::new(),
        };
        wait::until("chromedriver listens", TIMEOUT, || {
            Ok(TcpStream::connect(("127.0.0.1", port))?)
        })?;
        let profile: String = format!("--user-data-dir={}", dir.join("chromium").display());
        // As root it does not start with its sandbox.
        let flags = FLAGS
            .split(' ')
            .chain([profile.as_str()])
            .chain(geteuid().is_root().then_some("--no-sandbox"));
        let wanted: Value = json!({
            "timeouts": {"implicit": TIMEOUT.as_millis(), "script": TIMEOUT.as_millis()},
            "goog:chromeOptions": {"args": Vec::from_iter(flags)}, "goog:loggingPrefs": {"browser": "ALL"},
        });
        let made: Value = browser.call("/session", &json!({"capabilities": {"alwaysMatch": wanted}}))?;
        browser.session = format!("/session/{}", made["sessionId"].as_str().context("no session")?);
        Ok(browser)
    }

    /// Returns when the page is loaded.
    pub fn open(&self, url: &str) -> Result<()> {
        self.call("/url", &json!({"url": url})).map(drop)
    }

    /// Clicks the first link or button whose text begins so.
    pub fn click(&self, text: &str) -> Result<()> {
        self.on(
            &format!("(//a|//button)[starts-with(normalize-space(), '{text}')]"),
            "click",
            &json!({}),
        )
    }

    /// Types into the field of that name, behind what it has.
    pub fn fill(&self, name: &str, text: &str) -> Result<()> {
        self.on(&format!("//input[@name='{name}']"), "value", &json!({"text": text}))
    }

    fn on(&self, xpath: &str, verb: &str, body: &Value) -> Result<()> {
        // A live page may replace it meanwhile.
        wait::until(xpath, TIMEOUT, || {
            let found: Value = self.call("/element", &json!({"using": "xpath", "value": xpath}))?;
            let id: &str = found
                .as_object()
                .and_then(|fields| fields.values().next()?.as_str())
                .context("no element")?;
            self.call(&format!("/element/{id}/{verb}"), body).map(drop)
        })
    }

    /// Presses a key wherever the focus is. WebDriver has private characters for those that are no letters.
    pub fn press(&self, key: char) -> Result<()> {
        let actions: [Value; 2] = ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key}));
        self.call(
            "/actions",
            &json!({"actions": [{"type": "key", "id": "keys", "actions": actions}]}),
        )
        .map(drop)
    }

    /// What the body of a function returns; a promise is waited for.
    pub fn run(&self, script: &str) -> Result<Value> {
        self.call("/execute/sync", &json!({"script": script, "args": []}))
    }

    /// Waits until the page shows this text.
    pub fn sees(&self, text: &str) -> Result<()> {
        wait::until(&format!("the page shows '{text}'"), TIMEOUT, || {
            let shown: Value = self.run("return document.body.innerText")?;
            ensure!(
                shown.as_str().is_some_and(|shown| shown.contains(text)),
                "it shows {shown}"
            );
            Ok(())
        })
    }

    /// A screen of so many pixels, in light or dark colours.
    pub fn set_screen(&self, width: u64, height: u64, is_dark: bool) -> Result<()> {
        let screen: Value = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600});
        let colours: Value =
            json!({"features": [{"name": "prefers-color-scheme", "value": if is_dark { "dark" } else { "light" }}]});
        self.devtools("Emulation.setDeviceMetricsOverride", &screen)?;
        self.devtools("Emulation.setEmulatedMedia", &colours).map(drop)
    }

    /// What the console has got since the last call: failed requests, errors of scripts, breaches of the security policy.
    pub fn console(&self) -> Result<Vec<String>> {
        let lines: Vec<Value> = serde_json::from_value(self.call("/se/log", &json!({"type": "browser"}))?)?;
        // Chromium's own start page complains when the machine has no network.
        let messages = lines.iter().map(|line| &line["message"]);
        let of_pages = messages.filter(|message| !message.as_str().is_some_and(|text| text.starts_with("chrome://")));
        Ok(of_pages.map(Value::to_string).collect())
    }

    /// Writes the whole page as a PNG.
    pub fn screenshot(&self, file: &Path) -> Result<()> {
        let clip: Value =
            self.run("return {x: 0, y: 0, scale: 1, width: innerWidth, height: document.body.offsetHeight}")?;
        let params: Value = json!({"captureBeyondViewport": true, "clip": clip});
        let taken: Value = self.devtools("Page.captureScreenshot", &params)?;
        let encoded: PathBuf = file.with_extension("txt");
        std::fs::write(&encoded, taken["data"].as_str().context("no picture")?)?;
        let decode = Tool::new("sh").args(["-c", r#"base64 -d "$0" >"$1" && rm "$0""#]);
        decode.arg(encoded).arg(file).ok().map(drop)
    }

    fn devtools(&self, command: &str, params: &Value) -> Result<Value> {
        self.call("/goog/cdp/execute", &json!({"cmd": command, "params": params}))
    }

    fn call(&self, path: &str, body: &Value) -> Result<Value> {
        // The driver has time-outs of its own, and explains an error in the body.
        let mut response: Response<Body> = http::agent(None)
            .post(format!("http://127.0.0.1:{}{}{path}", self.port, self.session))
            .content_type("application/json")
            .send(body.to_string())?;
        let mut told: Value = serde_json::from_str(&http::text(response.body_mut())?)?;
        ensure!(told["value"]["error"].is_null(), "{path}: {}", told["value"]["message"]);
        Ok(told["value"].take())
    }
}

impl Drop for Browser {
    /// Chromium is in the driver's process group.
    fn drop(&mut self) {
        // They may have ended already.
        let _ = killpg(Pid::from_raw(self.driver.id().cast_signed()), Signal::SIGKILL);
        let _ = self.driver.wait();
    }
}
