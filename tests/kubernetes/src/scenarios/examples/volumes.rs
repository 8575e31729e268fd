//! An installation on whole disks, and the examples on PVCs and their data.

use anyhow::Result;
use cairn_release::image;
use cairn_tests::manual::example::Example;
use cairn_tests::s3;

use super::{Page, as_printed, await_shop, has_orders, open_shop, trials, unprinted};
use crate::cluster::{Cluster, DISK_MODEL};
use crate::scenarios::backups::serve;
use crate::scenarios::installation;
use crate::scenarios::typing::eventually;

pub(super) const PAGES: [Page; 19] = [
    ("start/preflight.md", preflight),
    ("kubernetes/install.md", as_printed),
    ("kubernetes/disks.md", disks),
    ("kubernetes/kubectl-plugin.md", plugin),
    ("kubernetes/resources.md", as_printed),
    ("kubernetes/qos.md", as_printed),
    ("kubernetes/snapshots.md", snapshots),
    ("kubernetes/hooks.md", hooks),
    ("kubernetes/branch.md", branch),
    ("kubernetes/backups.md", backups),
    ("kubernetes/backup-tools.md", backup_tools),
    ("operations/backup-credentials.md", credentials),
    ("kubernetes/expand.md", as_printed),
    ("kubernetes/gitops.md", as_printed),
    ("kubernetes/file-access.md", file_access),
    ("kubernetes/storage-classes.md", storage_classes),
    ("kubernetes/static-provisioning.md", static_provisioning),
    ("kubernetes/kubevirt.md", kubevirt),
    ("kubernetes/migration.md", migration),
];

fn preflight(page: &mut Example, cluster: &Cluster) -> Result<()> {
    page.relocate("REGISTRY/cairn:VERSION", image::NAME);
    page.run_rest(cluster)
}

fn disks(page: &mut Example, cluster: &Cluster) -> Result<()> {
    page.drop_section("Fast NVMe disks: regions")?;
    page.relocate("Samsung SSD 870", DISK_MODEL);
    page.run_rest(cluster)
}

fn plugin(page: &mut Example, cluster: &Cluster) -> Result<()> {
    installation::upgrade(cluster, &["branches.enabled=true"])?;
    open_shop(cluster)?;
    page.run_rest(cluster)
}

fn snapshots(page: &mut Example, cluster: &Cluster) -> Result<()> {
    page.run_rest(cluster)?;
    unprinted(cluster, "kubectl -n shop delete -f restored.yaml --now --wait=false")
}

fn hooks(page: &mut Example, cluster: &Cluster) -> Result<()> {
    page.run_through("helm upgrade", cluster)?;
    unprinted(
        cluster,
        "kubectl -n cairn-system rollout status deployment/cairn-operator --timeout=30s",
    )?;
    page.run_rest(cluster)
}

fn branch(page: &mut Example, cluster: &Cluster) -> Result<()> {
    page.run_rest(cluster)?;
    has_orders(cluster, "staging", "data")?;
    unprinted(
        cluster,
        "kubectl delete namespace staging --wait=false
        kubectl -n shop delete volumesnapshots --all --wait=false",
    )
}

fn use_test_key(page: &mut Example) {
    page.relocate("KEY_ID_HERE", s3::KEY_ID);
    page.relocate("SECRET_HERE", s3::SECRET);
}

fn backups(page: &mut Example, cluster: &Cluster) -> Result<()> {
    page.relocate("https://s3.example.com/backups", &serve(cluster)?);
    use_test_key(page);
    page.run_rest(cluster)
}

fn backup_tools(page: &mut Example, cluster: &Cluster) -> Result<()> {
    // A kubelet brings the new content of a Secret at once when its pod changes.
    cluster
        .typed("annotate pods -n cairn-system -l app.kubernetes.io/component=csi-controller --overwrite targets=new")?;
    page.run_rest(cluster)?;
    let content: String =
        cluster.typed("get volumesnapshot offsite -n shop -o jsonpath={.status.boundVolumeSnapshotContentName}")?;
    unprinted(cluster, "kubectl -n shop delete volumesnapshot offsite")?;
    cluster.shows("kubectl cairn backup list vault", "@snapshot-", 1)?;
    unprinted(cluster, &format!("kubectl delete volumesnapshotcontent {content}"))
}

fn credentials(page: &mut Example, cluster: &Cluster) -> Result<()> {
    use_test_key(page);
    unprinted(
        cluster,
        r#"kubectl -n cairn-system patch secret cairn-backup -p '{"stringData":{"AWS_SECRET_ACCESS_KEY":"revoked"}}'
        kubectl wait backuptarget/vault --for=condition=Ready=false --timeout=30s"#,
    )?;
    page.run_rest(cluster)?;
    unprinted(
        cluster,
        "kubectl -n shop delete backupschedule nightly
        kubectl delete backuptarget/vault pod/s3 --now",
    )
}

fn file_access(page: &mut Example, cluster: &Cluster) -> Result<()> {
    page.run_rest(cluster)?;
    await_shop(cluster)
}

fn storage_classes(page: &mut Example, cluster: &Cluster) -> Result<()> {
    page.run_rest(cluster)?;
    unprinted(cluster, "kubectl -n shop delete pvc logs")
}

fn static_provisioning(page: &mut Example, cluster: &Cluster) -> Result<()> {
    page.run_rest(cluster)?;
    unprinted(
        cluster,
        "kubectl delete -f reports-pvc.yaml -f reports-pv.yaml
        kubectl cairn volume delete reports --now --force",
    )?;
    trials::repair_filesystem(cluster)
}

fn kubevirt(page: &mut Example, cluster: &Cluster) -> Result<()> {
    page.run_rest(cluster)?;
    unprinted(cluster, "kubectl delete pvc vm-disk")
}

fn migration(page: &mut Example, cluster: &Cluster) -> Result<()> {
    let manifest: String = include_str!("../migration.yaml").replace("mover", "web");
    cluster.apply("web", &manifest)?;
    eventually("the pod has a file", || {
        unprinted(cluster, "kubectl exec web-0 -- sh -c 'echo 42 orders >/data/orders'")
    })?;
    page.run_rest(cluster)?;
    trials::encrypt(cluster)?;
    cluster.shows("kubectl exec web-0 -- cat /data/orders", "42 orders", 1)?;
    unprinted(
        cluster,
        r#"kubectl patch $(kubectl get pv -o name | grep pvc-) -p '{"spec":{"persistentVolumeReclaimPolicy":"Delete"}}'
        kubectl delete statefulset web"#,
    )
}
