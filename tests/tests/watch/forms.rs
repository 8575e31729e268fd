//! A form does what it showed, once, and its result is true.

use anyhow::{Result, ensure};
use cairn_tests::{Cluster, ClusterOptions, keys, stalls, wait};
use serde_json::Value;

use crate::roles;
use crate::scene::{TIMEOUT, create_claimed};
use crate::visitor::{Server, Visitor};

struct User<'a> {
    visitor: &'a Visitor,
    cluster: &'a Cluster,
}

impl User<'_> {
    /// In another terminal.
    fn cairn(&self, line: &str) -> Result<()> {
        self.cluster.ok(line).map(drop)
    }

    fn sees(&self, texts: &[&str]) -> Result<()> {
        texts.iter().try_for_each(|text| self.visitor.browser.sees(text))
    }

    fn value(&self, input: &str) -> Result<String> {
        self.visitor
            .text(&format!("document.querySelector('[name={input}]').value"))
    }

    /// Types in place of what inputs have, sends the form, and waits for a text. Returns what was sent.
    fn send(&self, inputs: &[(&str, &str)], text: &str) -> Result<String> {
        let browser = &self.visitor.browser;
        self.visitor.sees_element("form button.primary")?;
        for (name, value) in inputs {
            browser.run(&format!("document.querySelector('[name={name}]').value = ''"))?;
            browser.fill(name, value)?;
        }
        let sent: String = self
            .visitor
            .text("String(new URLSearchParams(new FormData(document.forms[0])))")?;
        browser.run("document.querySelector('form button.primary').click()")?;
        browser.sees(text).map(|()| sent)
    }

    fn is_told_what_is_wrong(&self) -> Result<()> {
        self.visitor.go("do?action=create")?;
        self.send(&[("new", "ledger"), ("size", "-5")], "Size: '-5' is not a size")?;
        self.send(
            &[("size", "10MB"), ("replicas", "4")],
            "Replicas: a volume has 1, 2, 3 or 5",
        )?;
        self.send(&[("replicas", "3")], "Done")?;
        ensure!(self.cluster.volume("ledger")?["size_bytes"] == 10_002_432);
        self.visitor.go("do?action=create")?;
        self.send(&[("new", "ledger"), ("size", "10MB")], "Not done")?;
        let alert: String = self.visitor.text("document.querySelector('[role=alert]').innerText")?;
        ensure!(!alert.contains("--") && !alert.contains("error:"), "{alert}");
        self.visitor.inspect("name-in-use")?;
        for outcome in ["Done", "Not done"] {
            self.visitor.go("do?action=snapshot&volume=ledger")?;
            self.send(&[("snapshot", "before_the_upgrade")], outcome)?;
        }
        Ok(())
    }

    fn replaces_only_what_was_shown(&self) -> Result<()> {
        let limits = || -> Result<[Value; 2]> {
            let limits: Value = self.cluster.volume("ledger")?["limits"].take();
            Ok([limits["iops"].clone(), limits["bytes_per_s"].clone()])
        };
        self.cairn("volume limit ledger --iops 500 --bandwidth 20MiB")?;
        self.visitor.go("do?action=grow&volume=ledger")?;
        ensure!(self.value("size")? == "10002432");
        self.visitor.go("do?action=limit&volume=ledger")?;
        ensure!([self.value("iops")?, self.value("bandwidth")?] == ["500", "20MiB"]);
        self.cairn("volume limit ledger --bandwidth 30MiB")?;
        self.send(&[("iops", "100")], "has changed since the form was opened")?;
        ensure!(limits()? == [500, 30 << 20]);
        ensure!([self.value("iops")?, self.value("bandwidth")?] == ["100", "30MiB"]);
        self.send(&[], "Done")?;
        ensure!(limits()? == [100, 30 << 20]);
        self.visitor.go("volume?name=ledger")?;
        self.visitor.visit(&["Turn them on"], "--points on", "points-form")?;
        self.send(&[], "Done")?;
        ensure!(self.cluster.volume("ledger")?["recovery_points"] == true);
        Ok(())
    }

    fn deletes_no_namesake(&self) -> Result<()> {
        let (create, form) = ("volume create kb --size 1MiB --bin 0", "do?action=delete&volume=kb");
        self.cairn(create)?;
        self.visitor.go(form)?;
        self.sees(&["does not go to the bin"])?;
        let sent: String = self.send(&[("confirm", "kb")], "Done")?;
        self.cairn(create)?;
        self.visitor.browser.run("location.reload()")?;
        self.sees(&["Done"])?;
        self.visitor.post(&sent, "Already sent")?;
        self.visitor
            .post("action=delete&volume=kb&confirm=kb", "This form has expired")?;
        self.cluster.volume("kb")?;

        self.visitor.go(form)?;
        let command: String = self
            .visitor
            .text("document.querySelector('#preview code').textContent")?;
        self.cairn("volume delete kb --now").and_then(|()| self.cairn(create))?;
        self.send(&[("confirm", "kb")], "This form is for an earlier kb")?;
        self.visitor.inspect("namesake")?;
        stalls::refused("so it is another one", || {
            self.cluster.cairn().args(command.split(' ').skip(1))
        })?;
        self.cairn("volume delete kb --now")
    }

    fn learns_what_a_deletion_does(&self) -> Result<()> {
        create_claimed(self.cluster, "pvc-1", "shop/data", 1 << 20)?;
        self.visitor.go("do?action=delete&volume=pvc-1")?;
        self.sees(&["Delete the PVC instead"])?;
        ensure!(self.visitor.browser.run("return document.forms.length")? == 0);
        keys::create_encrypted(self.cluster, "secret", 1 << 20)?;
        self.visitor.go("do?action=delete&volume=secret")?;
        self.sees(&["It goes to the bin for 3d"])?;
        self.send(&[("confirm", "secret")], "Done")?;

        self.visitor.go("volume?name=ledger")?;
        self.visitor.visit(&[], "before_the_upgrade", "snapshots")?;
        self.names_and_buttons_fit_a_phone()?;
        self.visitor.visit(
            &["Delete"],
            "It has 1 snapshot: before_the_upgrade",
            "delete-with-snapshots",
        )?;
        self.send(&[("confirm", "ledger")], "Done")?;
        self.visitor.visit(&["Continue"], "ledger@before_the_upgrade", "kept")?;
        self.visitor.browser.click("Delete ledger@")?;
        self.send(&[("confirm", "ledger@before_the_upgrade")], "Done")?;
        self.visitor.browser.click("Continue")?;
        self.sees(&["There are none"])
    }

    fn names_and_buttons_fit_a_phone(&self) -> Result<()> {
        self.visitor.browser.set_screen(360, 800, false)?;
        let found: Value = self.visitor.browser.run(
            "const name = new Range(), [restore, remove] = document.querySelectorAll('.items .button');
            name.selectNodeContents(document.querySelector('.items tbody th'));
            return [name.getClientRects().length, Math.round(remove.getBoundingClientRect().top - restore.getBoundingClientRect().top)]",
        )?;
        ensure!(
            found == serde_json::json!([1, 0]),
            "lines of the name, and pixels from Restore down to Delete: {found}"
        );
        Ok(())
    }

    fn tells_namesakes_in_the_bin_apart(&self) -> Result<()> {
        let mut ids: Vec<Value> = Vec::new();
        for _ in 0..2 {
            self.cairn("volume create twin --size 1MiB")?;
            ids.push(self.cluster.volume("twin")?["volume_id"].take());
            self.cairn("volume delete twin")?;
        }
        self.visitor.visit(&["Bin"], "in 3d", "bin-rows")?;
        self.visitor
            .browser
            .click(&format!("Delete permanently twin, ID {}", ids[1]))?;
        self.send(&[("confirm", "twin")], "Done")?;
        self.visitor.browser.click("Continue")?;
        self.visitor.browser.click(&format!("Undelete twin, ID {}", ids[0]))?;
        self.send(&[], "Done")?;
        ensure!(self.cluster.volume("twin")?["volume_id"] == ids[0]);
        ensure!(!self.cluster.typed("bin list")?.to_string().contains("twin"));
        Ok(())
    }

    fn is_told_what_a_node_means(&self) -> Result<()> {
        self.cairn("volume create pair --size 1MiB --replicas 2")?;
        self.visitor.go("volume?name=pair")?;
        self.visitor.visit(&[], "A witness is the third vote", "witness")?;
        let pair: Value = self.cluster.volume("pair")?;
        let mut replicas = pair["replicas"].as_array().into_iter().flatten();
        let node: &str = replicas
            .find(|own| own["witness"] == true)
            .and_then(|own| own["node"].as_str())
            .unwrap_or_default();
        // The page does not refresh itself, and rightly warns if an engine has just missed a probe.
        wait::until("each volume has one fate", TIMEOUT, || {
            self.visitor.go(&format!("without?node={node}"))?;
            let shown: String = self.visitor.text("document.body.innerText")?;
            ensure!(
                shown.contains("Would stay degraded\n2\nWould be rebuilt\n0\nWould lose the witness\n1"),
                "{shown}"
            );
            ensure!(shown.matches("twin").count() == 1, "{shown}");
            Ok(())
        })?;
        self.visitor.inspect("without-witness")?;
        self.cairn("node drain a")?;
        self.cluster.run(&["node", "drain", "b", "--no-wait"])?;
        self.visitor
            .visit(&["Audit log"], "drain node b, for 30m held back", "held-back")?;
        self.cairn("node return b").and_then(|()| self.cairn("node return a"))
    }
}

#[test]
fn a_form_does_once_what_it_showed_and_only_for_a_role_that_may() -> Result<()> {
    let cluster: Cluster = keys::cluster(&ClusterOptions::default().certified(), |_| Ok(()))?;
    let visitor: Visitor = Visitor::start(&cluster)?;
    let server: Server = Server::start(roles::log_in(&cluster, "administrator/alice")?.arg("dashboard"))?;
    visitor.enter(&server)?;
    let user = User {
        visitor: &visitor,
        cluster: &cluster,
    };
    user.is_told_what_is_wrong()?;
    user.replaces_only_what_was_shown()?;
    user.deletes_no_namesake()?;
    user.learns_what_a_deletion_does()?;
    user.tells_namesakes_in_the_bin_apart()?;
    user.is_told_what_a_node_means()?;
    user.cairn("snapshot create twin --name monday")?;
    roles::each_is_offered_what_it_may_do(&cluster, &visitor)?;
    roles::the_viewer_of_the_chart_runs_nothing(&cluster, &visitor)?;
    roles::the_plugin_names_the_context(&cluster, &visitor)
}
