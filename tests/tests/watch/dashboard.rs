//! Each page in Chromium, on a desk and on a phone, while a cluster is used and fails.

use std::fs;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result, ensure};
use cairn_tests::browser::Browser;
use cairn_tests::cluster::with_fresh;
use cairn_tests::load::Load;
use cairn_tests::{Cluster, ClusterOptions, Engine, metrics, s3, stalls, wait};
use serde_json::Value;

use crate::scene::{TIMEOUT, create_claimed, load};
use crate::visitor::{Server, Visitor};

const SCRIPT: &str = "<script>document.title='run'</script>";
/// The second line of the latency chart, if it has a point.
const P99_LINE: &str = ".charts > :last-child polyline.second[points*=',']";
const TAB: char = '\u{e004}';
const ENTER: char = '\u{e007}';

impl Visitor {
    fn see_backups(&self, cluster: &Cluster) -> Result<()> {
        let backup = |words: &str| {
            s3::as_user(cluster.cairn(), cluster.dir())
                .arg("backup")
                .args(words.split(' '))
        };
        let (browser, packs): (&Browser, PathBuf) = (&self.browser, cluster.dir().join("broken/packs"));
        for words in [
            "target add nas dir nas --recovery-key-file key",
            "target add broken dir broken --recovery-key-file broken.key",
            "create pvc-5d8ab7e4 --to nas --name monday --rate 1GiB",
            "create pvc-5d8ab7e4 --to nas --name tuesday --rate 1GiB",
            "delete nas/pvc-5d8ab7e4@monday --yes",
            "restore nas/pvc-5d8ab7e4 copy --no-wait",
        ] {
            stalls::ok(|| backup(words))?;
        }
        // No pack can be written.
        fs::remove_dir_all(&packs).and_then(|()| fs::write(&packs, ""))?;
        stalls::refused("packs", || backup("create pvc-3e5c7a98 --to broken --rate 1GiB"))?;
        self.visit(&["Backups"], "shop/search-index\tfailed", "backups")?;
        [
            "monitoring/prometheus\tbacked up",
            "ago\ttuesday",
            "ci/cache\tnone recorded",
            "Restores in progress 1",
        ]
        .iter()
        .try_for_each(|text| browser.sees(text))?;
        cluster.ok("volume delete copy --now")?;
        browser.click("Overview")?;
        browser.sees("1 volume has a failed backup: shop/search-index")?;
        self.see_protection(cluster)?;
        browser.click("Backups")?;
        stalls::ok(|| backup("delete nas/pvc-5d8ab7e4@tuesday --force"))?;
        stalls::ok(|| backup("target remove broken"))?;
        browser.sees("Backed up\n0\nOlder than 2 days\n0\nFailed\n0\nNone recorded\n4")
    }

    fn see_protection(&self, cluster: &Cluster) -> Result<()> {
        let cairn = |words: &str| stalls::ok(|| s3::as_user(cluster.cairn(), cluster.dir()).args(words.split(' ')));
        cairn("volume create ledger --size 1MiB --bin 3d --points on")?;
        cairn("copy create nas/books ledger")?;
        self.visit(&["Replication"], "ledger\tPrimary in copy books", "replication")?;
        self.visit(&["ledger"], "cairn volume points ledger", "points")?;
        self.visit(&["Delete"], "a member of the copy books", "delete-member")?;
        self.browser.click("Bin")?;
        cairn("copy delete nas/books")?;
        cairn("volume delete ledger --force")?;
        self.visit(&[], "ledger", "bin")?;
        cairn("bin empty --yes").map(drop)
    }

    fn look_around(&self) -> Result<()> {
        let browser: &Browser = &self.browser;
        browser.sees("shop/orders-db")?;
        self.sees_element(P99_LINE)?;
        self.visit(&[], "All is well", "now")?;
        // By keyboard: past the link that skips, the name and Overview.
        [TAB, TAB, TAB, TAB, ENTER]
            .into_iter()
            .try_for_each(|key| browser.press(key))?;
        self.visit(&[], "Create a volume", "volumes")?;
        // What is typed, and the focus, outlive the next figures.
        browser.fill("q", "orders")?;
        wait::until_true("the page has fetched itself", TIMEOUT, || {
            Ok(browser.run("return performance.getEntriesByName(location.href, 'resource').length")? != 0)
        })?;
        browser.fill("q", "-")?;
        browser.press(ENTER).and_then(|()| browser.sees("Volumes 1\n"))?;
        self.visit(&["shop/orders-db"], "Requests wait for its limit of 50 IOPS", "volume")?;
        browser.sees("limit 50")?;
        self.sees_element(P99_LINE)
            .and_then(|()| self.sees_element("polyline.limit"))?;
        self.visit(&["Capacity"], "full in about", "space")?;
        self.visit(&["Nodes"], "leads the meta group", "nodes")?;
        self.see_what_if()?;
        self.visit(&["Drain it"], "cairn node drain a", "drain")?;
        self.visit(&["Usage"], "hours metered", "usage")?;
        self.visit(&["Audit log"], "alice (claimed by", "changes")
    }

    fn act(&self, cluster: &Cluster) -> Result<()> {
        let browser: &Browser = &self.browser;
        ["Volumes", "Create a volume"]
            .iter()
            .try_for_each(|click| browser.click(click))?;
        browser
            .fill("new", SCRIPT)
            .and_then(|()| browser.fill("size", "16MiB"))?;
        browser.sees("</script>' --size 16MiB --replicas 3")?;
        self.visit(&["Create a volume"], "Not done", "refused")?;
        browser.run("document.querySelector('[name=new]').value = 'scratch'")?;
        self.visit(&["Create a volume"], "Done", "done")?;
        ensure!(cluster.volume("scratch")?["size_bytes"] == 16 << 20);
        ["Continue", "Delete"]
            .iter()
            .try_for_each(|click| browser.click(click))?;
        browser.fill("confirm", "scr")?;
        self.visit(&["Delete the volume"], "Type scratch to confirm.", "delete")?;
        cluster.volume("scratch")?;
        browser
            .fill("confirm", "scratch")
            .and_then(|()| browser.click("Delete the volume"))
            .and_then(|()| browser.sees("Done"))?;
        ensure!(cluster.volume("scratch").is_err(), "it is not deleted");

        create_claimed(cluster, "pvc-odd", SCRIPT, 1 << 20)?;
        self.visit(&["Audit log"], SCRIPT, "odd-changes")?;
        self.visit(&["Volumes", "<script>"], "pvc-odd", "odd-volume")?;
        // The page of a deleted volume would log a 404 when it refreshes.
        browser.click("Overview")?;
        cluster.ok("volume delete pvc-odd --force").map(drop)
    }

    /// The page does not refresh itself, and rightly warns if another engine has just missed a probe.
    fn see_what_if(&self) -> Result<()> {
        let browser: &Browser = &self.browser;
        browser.click("What if it fails? a")?;
        browser.sees("If node a fails now")?;
        let url: Value = browser.run("return location.href")?;
        wait::until("nothing would stop", TIMEOUT, || {
            browser.open(url.as_str().context("no address")?)?;
            let shown: String = browser.run("return document.body.innerText")?.to_string();
            ensure!(shown.contains("Nothing would stop."), "{shown}");
            Ok(())
        })?;
        self.inspect("without")
    }

    fn see_a_node_go_and_return(&self, cluster: &mut Cluster) -> Result<()> {
        self.browser.click("Overview")?;
        cluster.engines[2].kill()?;
        // Without another click.
        self.browser.sees("Node c does not answer, for")?;
        self.visit(&[], "4 volumes are degraded", "now-degraded")?;
        self.sees_element(".tile .badge.critical")?;
        self.visit(
            &["What to do about VolumesDegraded"],
            "cairn volume explain shop/orders-db",
            "problem",
        )?;
        cluster.start_engines()?;
        self.browser.sees("do not report this problem now")
    }

    fn see_it_fail(&self, cluster: &mut Cluster) -> Result<()> {
        cluster.engines[1..].iter_mut().try_for_each(Engine::kill)?;
        self.visit(&["Overview"], "4 volumes are unavailable", "now-stopped")?;
        self.visit(&["Nodes"], "unreachable", "nodes-silent")?;
        cluster.engines[0].kill()?;
        self.visit(&["Overview"], "The engines do not answer", "now-old")
    }
}

/// Volumes as a small shop might have them, on disks that have been filling for a month.
fn furnish(cluster: &mut Cluster) -> Result<Vec<Load>> {
    let now_s: u64 = UNIX_EPOCH.elapsed()?.as_secs();
    for index in 0..3 {
        let disk: String = cluster.disk_id(index)?;
        let line = |hour: u64| format!("{disk} {} {}\n", now_s - (720 - hour) * 3600, hour * hour * 80);
        cluster.engines[index].kill()?;
        fs::write(
            cluster.engines[index].config.data_dir.join("space.log"),
            String::from_iter((0..=720).map(line)),
        )?;
    }
    cluster.start_ready()?;
    for (number, claim) in [
        "shop/orders-db",
        "shop/search-index",
        "monitoring/prometheus",
        "ci/cache",
    ]
    .iter()
    .enumerate()
    {
        create_claimed(
            cluster,
            &format!("pvc-{:08x}", 0x1f2e_3d4c * (number + 1)),
            claim,
            64 << 20,
        )?;
    }
    cluster.typed("--on-behalf-of alice volume limit shop/orders-db --iops 50")?;
    let loads = [
        (0, "pvc-1f2e3d4c", 0),
        (1, "pvc-3e5c7a98", 20),
        (0, "pvc-5d8ab7e4", 100),
    ];
    let loads: Vec<Load> = loads
        .into_iter()
        .map(|(engine, volume, pause_ms)| load(cluster, engine, volume, pause_ms))
        .collect::<Result<_>>()?;
    loads[0].goes_on(300, TIMEOUT)?;
    cluster.typed("snapshot create shop/orders-db --name before-upgrade")?;
    Ok(loads)
}

#[test]
fn every_page_can_be_used_by_everybody_and_tells_the_truth() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        let loads: Vec<Load> = furnish(cluster)?;
        let server: Server = Server::start(cluster.cairn().arg("dashboard"))?;
        let visitor: Visitor = Visitor::start(cluster)?;
        visitor.enter(&server)?;
        ensure!(
            metrics::get(([127, 0, 0, 1], server.port).into(), &server.path)?.0 == 403,
            "the link works twice"
        );
        visitor.look_around()?;
        visitor.see_a_node_go_and_return(cluster)?;
        visitor.act(cluster)?;
        loads.into_iter().try_for_each(|load| load.stop().map(drop))?;
        visitor.see_backups(cluster)?;
        visitor.see_it_fail(cluster)?;
        drop(server);
        visitor.browser.sees("The dashboard does not answer")?;
        wait::until_true("old figures are grey", TIMEOUT, || {
            Ok(visitor
                .browser
                .run("return getComputedStyle(document.querySelector('main')).filter")?
                != "none")
        })
    })
}
