//! A dashboard, and somebody who visits it in Chromium. With `CAIRN_SCREENSHOTS` set to a folder, each page that is inspected is kept there.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use cairn_tests::browser::Browser;
use cairn_tests::{Cluster, Running, Tool, wait};
use serde_json::{Value, json};

use crate::scene::{TIMEOUT, named_file};

/// `cairn dashboard`, for as long as this lives.
pub(crate) struct Server {
    process: Running,
    pub(crate) port: u16,
    /// Of its first link.
    pub(crate) path: String,
}

impl Server {
    pub(crate) fn start(command: Tool) -> Result<Self> {
        let mut server = Self {
            process: Running(command.args(["-o", "json"]).start()?),
            port: 0,
            path: String::new(),
        };
        let mut line: String = String::new();
        BufReader::new(server.process.0.stdout.as_mut().context("no output")?).read_line(&mut line)?;
        let mut link: Value = serde_json::from_str(&line).context("the dashboard has ended")?;
        server.port = serde_json::from_value(link["port"].take())?;
        server.path = serde_json::from_value(link["path"].take())?;
        Ok(server)
    }
}

pub(crate) struct Visitor {
    pub(crate) browser: Browser,
    axe: String,
}

impl Visitor {
    pub(crate) fn start(cluster: &Cluster) -> Result<Self> {
        Ok(Self {
            browser: Browser::start(cluster.dir())?,
            axe: fs::read_to_string(named_file("CAIRN_AXE")?)?,
        })
    }

    pub(crate) fn enter(&self, server: &Server) -> Result<()> {
        self.browser
            .open(&format!("http://127.0.0.1:{}{}", server.port, server.path))
    }

    /// What a script returns as text.
    pub(crate) fn text(&self, expression: &str) -> Result<String> {
        Ok(serde_json::from_value(
            self.browser.run(&format!("return {expression}"))?,
        )?)
    }

    /// Opens a page of this dashboard.
    pub(crate) fn go(&self, page: &str) -> Result<()> {
        self.browser
            .open(&self.text(&format!("new URL({}, location).href", json!(page)))?)
    }

    /// Sends these fields as a form of this dashboard, and waits for a text.
    pub(crate) fn post(&self, fields: &str, text: &str) -> Result<()> {
        self.go("./")?;
        self.browser.run(&format!(
            "const form = Object.assign(document.createElement('form'), {{method: 'post', action: 'do'}});
            for (const [name, value] of new URLSearchParams({})) form.append(Object.assign(document.createElement('input'), {{name, value}}));
            document.documentElement.appendChild(form).submit()",
            json!(fields)
        ))?;
        self.browser.sees(text)
    }

    /// Holds the page to all that every page owes.
    pub(crate) fn inspect(&self, name: &str) -> Result<()> {
        let browser: &Browser = &self.browser;
        browser.run(&self.axe)?;
        for (screen, width, is_dark) in [("phone", 360, true), ("desk", 1200, false)] {
            browser.set_screen(width, 800, is_dark)?;
            let found: Value = browser.run(
                "return axe.run({preload: false}).then(found => ({
                    barriers: found.violations.flatMap(rule => rule.nodes.map(node => rule.id + ' ' + node.html)),
                    width: document.documentElement.scrollWidth,
                    foreign: performance.getEntriesByType('resource').map(it => it.name).filter(url => !url.startsWith(location.origin)),
                    scripts: document.scripts.length,
                }))",
            )?;
            if let Some(dir) = std::env::var_os("CAIRN_SCREENSHOTS") {
                browser.screenshot(&PathBuf::from(dir).join(format!("{name}-{screen}.png")))?;
            }
            ensure!(
                found == json!({"barriers": [], "width": width, "foreign": [], "scripts": 1}),
                "{name} on a {screen}: {found}"
            );
        }
        // Forms that are refused say so by their status.
        let complaints: Vec<String> = browser
            .console()?
            .into_iter()
            .filter(|line| !line.contains("status of 4"))
            .collect();
        ensure!(complaints.is_empty(), "{name}: {complaints:?}");
        Ok(())
    }

    /// Clicks these, waits for a text, and inspects that page.
    pub(crate) fn visit(&self, clicks: &[&str], text: &str, name: &str) -> Result<()> {
        clicks.iter().try_for_each(|click| self.browser.click(click))?;
        self.browser.sees(text).and_then(|()| self.inspect(name))
    }

    /// Waits until a CSS selector matches.
    pub(crate) fn sees_element(&self, selector: &str) -> Result<()> {
        wait::until(selector, TIMEOUT, || {
            let script: String = format!("return document.querySelector({}) !== null", json!(selector));
            ensure!(self.browser.run(&script)? == true, "the page has none");
            Ok(())
        })
    }
}
