//! Splits the plugin's command line into the flags for kubectl and the arguments for `cairn`.

use std::ffi::OsString;

/// The kubectl flags that select the cluster and the credentials.
const OF_KUBECTL: [&str; 2] = ["--context", "--kubeconfig"];
const NAMESPACE: [&str; 2] = ["--namespace", "-n"];
/// Flags of `cairn` whose value may stand before the command.
const WITH_VALUE: [&str; 6] = [
    "--engine",
    "-o",
    "--output",
    "--timeout",
    "--claims-in",
    "--on-behalf-of",
];

pub(super) struct Words {
    pub(super) for_kubectl: Vec<String>,
    pub(super) for_cairn: Vec<OsString>,
}

impl Words {
    pub(super) fn sort(mut words: impl Iterator<Item = OsString>) -> Self {
        let (mut for_kubectl, mut for_cairn): (Vec<String>, Vec<OsString>) = Default::default();
        // `command` collects the first two arguments that are not flags.
        let (mut command, mut namespace): (Vec<String>, Option<String>) = Default::default();
        while let Some(word) = words.next() {
            let text: String = word.to_string_lossy().into_owned();
            let (flag, joined): (&str, Option<&str>) = text
                .split_once('=')
                .map_or((&text, None), |(flag, value)| (flag, Some(value)));
            if OF_KUBECTL.contains(&flag) || NAMESPACE.contains(&flag) {
                match joined
                    .map(str::to_owned)
                    .or_else(|| Some(words.next()?.to_string_lossy().into_owned()))
                {
                    Some(value) if NAMESPACE.contains(&flag) => namespace = Some(value),
                    Some(value) => for_kubectl.push(format!("{flag}={value}")),
                    // A flag without its value goes to `cairn`, whose parser refuses it.
                    None => for_cairn.push(word),
                }
                continue;
            }
            if !text.starts_with('-') && command.len() < 2 {
                if command.is_empty() && text == "drain" {
                    for_cairn.push("node".into());
                }
                command.push(text.clone());
            }
            for_cairn.push(word);
            if WITH_VALUE.contains(&text.as_str()) {
                for_cairn.extend(words.next());
            }
        }
        let has_its_own: bool = ["migrate", "preflight", "backup restore", "undelete", "undo"]
            .iter()
            .any(|own| command.join(" ").starts_with(own));
        let flag: &str = if has_its_own { "--namespace" } else { "--claims-in" };
        for_cairn.extend(namespace.map(|namespace| format!("{flag}={namespace}").into()));
        Self { for_kubectl, for_cairn }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_flag_goes_to_who_knows_it() {
        for (line, for_kubectl, for_cairn) in [
            ("--context a volume list", "--context=a", "volume list"),
            (
                "volume --kubeconfig=a=b show -n shop data",
                "--kubeconfig=a=b",
                "volume show data --claims-in=shop",
            ),
            (
                "-o json drain drain --dry-run",
                "",
                "-o json node drain drain --dry-run",
            ),
            ("migrate --namespace shop data", "", "migrate data --namespace=shop"),
            (
                "-o json backup restore --claims -n=shop",
                "",
                "-o json backup restore --claims --namespace=shop",
            ),
            ("status --context", "", "status --context"),
        ] {
            let words = Words::sort(line.split(' ').map(Into::into));
            assert_eq!(
                (words.for_kubectl.join(" "), words.for_cairn.join(" ".as_ref())),
                (for_kubectl.into(), for_cairn.into())
            );
        }
    }
}
