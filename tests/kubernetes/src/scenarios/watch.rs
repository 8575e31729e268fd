//! What people see through `kubectl cairn` and the chart's dashboard.

use anyhow::{Result, ensure};
use serde_json::Value;

use super::plugin::{path, shell};
use super::typing::eventually;
use crate::cluster::Cluster;

/// Both dashboards, with a browser's steps, where kubectl's forwarded ports are.
const BROWSE: &str = r#"
trap 'cat complaints >&2; kill $plugin $forward' EXIT
: >link
kubectl-cairn dashboard >link 2>complaints & plugin=$!
kubectl -n cairn-system port-forward deployment/cairn-dashboard 7480 >/dev/null & forward=$!
get() { curl -sSfL --noproxy '*' --cookie jar --cookie-jar jar --retry 30 --retry-connrefused --retry-delay 1 "$@"; }
until grep -q http link; do kill -0 $plugin; sleep 1; done
get "$(grep -o 'http[^ ]*' link)" | grep -o 'Busiest volumes'
get http://127.0.0.1:7480/ 2>&1 | grep -o 'error: 403'
for browser in first second; do
    rm -f jar
    link=$(kubectl -n cairn-system logs deployment/cairn-dashboard --tail=1 | grep -o 'http[^ ]*')
    home=$(get "$link" --output /dev/null --write-out '%{url_effective}')
    get "${home}volumes?q=recorder" | grep -o 'data-recorder-0'
    sleep 1
done
"#;

/// While the recorders run.
pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    let says = |line: &str, expected: &str| {
        eventually(line, || {
            let said: String = shell(cluster, line).dir(&cluster.commands()).ok()?.stdout;
            ensure!(said.contains(expected), "{said}");
            Ok(())
        })
    };
    // On an overloaded machine writes are slow indeed.
    eventually("there is no problem but slow writes", || {
        let status: Value = shell(cluster, "kubectl cairn status -o json").run()?.json()?;
        let is_well = |problems: &Vec<Value>| problems.iter().all(|problem| problem["id"] == "WritesSlow");
        ensure!(status["problems"].as_array().is_some_and(is_well), "{status}");
        Ok(())
    })?;
    says(
        "kubectl cairn volume limit -n default data-recorder-0 --iops none",
        "default/data-recorder-0",
    )?;
    says(
        "kubectl cairn audit default/data-recorder-0 --limit 1",
        "(claimed by uid 0)",
    )?;
    says("kubectl cairn drain node1 --dry-run", "node1")?;
    let report: &str = "rm -f report.tgz; kubectl cairn report --file report.tgz; ! tar -xzOf report.tgz | grep -e 'PRIVATE KEY' -e 'kind: Secret' -e LS0tLS1CRUdJ -e '7480/?token='";
    says(&format!("{report} && tar -tf report.tgz"), "logs/cairn-operator-")?;
    eventually("both dashboards answer", || {
        cluster
            .tool("/bin/sh".as_ref())?
            .args(["-ec", BROWSE])
            .env("PATH", path(cluster))
            .dir(&cluster.commands())
            .ok()
            .map(drop)
    })
}
