//! Validates the configuration file, and turns it into the settings that the engine runs with.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use cairn_catalogue::names::{NODE_RULE, is_node_name};
use cairn_tls::Paths;

use super::address::{is_host, split};
use super::disks::{DiskDefaults, disks};
use super::file::{FileConfig, FileCredentials, FileIscsi, FileNbd};
use super::network::{check_ports, unprotected};
use super::value::{invalid, seconds, size};
use super::{ClusterTls, Config, ConfigError, ControlConfig, DataConfig, IscsiConfig, LogConfig, NbdConfig, TlsConfig};

/// The upper bound of `nbd.connections_max`. Each connection takes a file descriptor and buffers.
pub const NBD_CONNECTIONS_MAX: usize = 65_536;
/// The longest path of a unix socket in bytes: `sun_path` is 108 with its terminating zero.
const SOCKET_PATH_BYTES_MAX: usize = 107;

const CONTROL_LISTEN: &str = "127.0.0.1:7400";
const DATA_LISTEN: &str = "127.0.0.1:7401";
/// How long writes wait on a full disk if nothing is set. A refused write can shut a filesystem down.
const FULL_WAIT_S: u64 = 60;
const FULL_WAIT_S_MAX: u64 = 3600;
const LEVEL: &str = "info";
const CONNECTIONS: usize = 1024;

pub(crate) fn check(file: FileConfig) -> Result<Config, ConfigError> {
    let name = file.name.ok_or(ConfigError::Missing {
        key: "name",
        remedy: "write name = \"a\" with the node's name, unique in the cluster",
    })?;
    if !is_node_name(&name) {
        return Err(invalid("name", name, NODE_RULE));
    }
    let data_dir = file.data_dir.ok_or(ConfigError::Missing {
        key: "data_dir",
        remedy: "write data_dir = \"/var/lib/cairn\" with a directory that survives restarts",
    })?;
    let level = file.log.level.unwrap_or_else(|| LEVEL.to_owned());
    check_level(&level)?;
    if let Some(host) = file.host.as_deref().filter(|host| !is_host(host)) {
        let rule = "write an IP address or a host's name, without a port";
        return Err(invalid("host", host, rule));
    }
    let disk_defaults: DiskDefaults = DiskDefaults::default().with("disk_defaults", &file.disk_defaults)?;
    let config = Config {
        tls: own_certificates(file.tls, &data_dir, &name),
        name,
        refused_name: None,
        host: file.host,
        audit: super::audit::check(file.audit, &data_dir)?,
        data_dir,
        control: ControlConfig {
            listen: address(
                "control.listen",
                file.control.listen.as_deref().unwrap_or(CONTROL_LISTEN),
            )?,
            advertise: optional_advertised("control.advertise", file.control.advertise)?,
            seeds: file
                .control
                .seeds
                .into_iter()
                .map(|seed| advertised("control.seeds", seed))
                .collect::<Result<_, _>>()?,
            socket: socket("control.socket", file.control.socket)?,
        },
        data: data(file.data)?,
        nbd: nbd(file.nbd)?,
        iscsi: iscsi(file.iscsi)?,
        metrics: optional_address("metrics.listen", file.metrics.listen.as_deref())?,
        metrics_token_file: file.metrics.token_file,
        disks: disks(file.disk, disk_defaults)?,
        disk_defaults,
        log: LogConfig {
            format: file.log.format,
            level,
        },
        encryption: file.encryption.map(super::encryption::check).transpose()?,
        unprotected: unprotected(file.allow_insecure_network)?,
        memory_budget: file
            .memory_budget
            .map(|text| size("memory_budget", &text))
            .transpose()?,
        full_wait: full_wait(file.full_wait_s)?,
        planner: super::planner::settings(file.lost_after_s, file.balance_after_s, file.follow_after_s)?,
        usage_interval_s: super::planner::usage_interval(file.usage_interval_s)?,
        bin_retention_s: super::planner::bin_retention(file.bin_retention_s)?,
        overcommit_percent: super::planner::overcommit(file.overcommit_percent)?,
        domain: super::planner::domain(file.zone, file.rack)?,
        has_operator: false,
    };
    check_ports(&config)?;
    Ok(config)
}

/// The certificate files named in `[tls]`, or else those in the data directory if they exist.
pub(super) fn own_certificates(
    file: Option<FileCredentials>,
    data_dir: &std::path::Path,
    name: &str,
) -> Option<ClusterTls> {
    file.map(|tls| certificates(tls, name))
        .or_else(|| Some(ClusterTls::own(data_dir)).filter(|own| own.paths.certificate.exists()))
}

/// Replaces `{name}` in the paths with the node's name, so that all nodes can share one configuration file.
fn certificates(file: FileCredentials, name: &str) -> ClusterTls {
    let of_node = |path: PathBuf| match path.to_str() {
        Some(text) => PathBuf::from(text.replace("{name}", name)),
        None => path,
    };
    ClusterTls {
        paths: Paths {
            certificate: of_node(file.certificate),
            key: of_node(file.key),
            authority: of_node(file.authority),
        },
        authority_key: file.authority_key.map(of_node),
        required: file.required,
    }
}

/// A bare word must be a level: `tracing` itself would take `loud` for the name of a target.
fn check_level(level: &str) -> Result<(), ConfigError> {
    use tracing_subscriber::filter::{LevelFilter, Targets};
    let is_level = |text: &str| !text.is_empty() && text.parse::<LevelFilter>().is_ok();
    let is_directive = |text: &str| {
        text.rsplit_once('=').map_or_else(
            || is_level(text),
            |(target, level)| !target.is_empty() && is_level(level),
        )
    };
    if level.split(',').all(|directive| is_directive(directive.trim())) && level.parse::<Targets>().is_ok() {
        return Ok(());
    }
    Err(invalid(
        "log.level",
        level,
        "write error, warn, info, debug, trace, or target=level pairs separated by commas",
    ))
}

fn address(key: &'static str, text: &str) -> Result<SocketAddr, ConfigError> {
    text.parse().map_err(|_| {
        invalid(
            key,
            text,
            "write an IP address and a port, such as 127.0.0.1:7400 or [::1]:7400",
        )
    })
}

fn optional_address(key: &'static str, text: Option<&str>) -> Result<Option<SocketAddr>, ConfigError> {
    text.map(|text| address(key, text)).transpose()
}

/// Validates an advertised address or a seed, whose host may be a DNS name.
fn advertised(key: &'static str, text: String) -> Result<String, ConfigError> {
    if split(&text).is_some() {
        return Ok(text);
    }
    let rule = "write an IP address or a host's name, and a port, such as 10.0.0.1:7400 or node-a.example:7400";
    Err(invalid(key, text, rule))
}

fn optional_advertised(key: &'static str, text: Option<String>) -> Result<Option<String>, ConfigError> {
    text.map(|text| advertised(key, text)).transpose()
}

fn socket(key: &'static str, path: Option<PathBuf>) -> Result<Option<PathBuf>, ConfigError> {
    match path {
        Some(path) if path.as_os_str().len() > SOCKET_PATH_BYTES_MAX => {
            let rule = format!("the path of a unix socket is at most {SOCKET_PATH_BYTES_MAX} bytes");
            Err(invalid(key, path.display(), rule))
        }
        path => Ok(path),
    }
}

fn data(file: super::file::FileData) -> Result<DataConfig, ConfigError> {
    Ok(DataConfig {
        listen: address("data.listen", file.listen.as_deref().unwrap_or(DATA_LISTEN))?,
        advertise: optional_advertised("data.advertise", file.advertise)?,
        network: super::network::prefixes("data.network", file.network)?,
    })
}

fn iscsi(file: FileIscsi) -> Result<IscsiConfig, ConfigError> {
    Ok(IscsiConfig {
        listen: optional_address("iscsi.listen", file.listen.as_deref())?,
        advertise: optional_advertised("iscsi.advertise", file.advertise)?,
        network: super::network::prefixes("iscsi.network", file.network)?,
    })
}

fn nbd(file: FileNbd) -> Result<NbdConfig, ConfigError> {
    let connections_max = file.connections_max.unwrap_or(CONNECTIONS);
    if !(1..=NBD_CONNECTIONS_MAX).contains(&connections_max) {
        return Err(invalid(
            "nbd.connections_max",
            connections_max,
            format!("it must be 1 to {NBD_CONNECTIONS_MAX}"),
        ));
    }
    Ok(NbdConfig {
        listen: optional_address("nbd.listen", file.listen.as_deref())?,
        advertise: optional_advertised("nbd.advertise", file.advertise)?,
        socket: socket("nbd.socket", file.socket)?,
        connections_max,
        move_leadership: file.move_leadership.unwrap_or(true),
        tls: file.tls.map(|tls| TlsConfig {
            certificate: tls.certificate,
            key: tls.key,
            client_ca: tls.client_ca,
            allow_unnamed_clients: tls.allow_unnamed_clients,
            required: tls.required,
        }),
    })
}

fn full_wait(value: Option<u64>) -> Result<Duration, ConfigError> {
    seconds("full_wait_s", value.unwrap_or(FULL_WAIT_S), "0", FULL_WAIT_S_MAX).map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use cairn_api::units::ByteSize;
    use cairn_tls::PlainFrom;

    use super::super::{COMMENTED_DEFAULT, Listener, LogFormat, Overrides};
    use super::*;

    const LEAST: &str = "name = \"a\"\ndata_dir = \"/tmp/a\"\n[[disk]]\npath = \"/tmp/a.disk\"\n";

    fn parse(text: &str) -> Result<Config, ConfigError> {
        Config::parse(Path::new("/etc/cairn/engine.toml"), text, &Overrides::default())
    }

    fn refusal(text: &str) -> String {
        parse(text).unwrap_err().to_string()
    }

    #[test]
    fn the_least_configuration_has_the_documented_defaults() {
        let config = parse(LEAST).unwrap();
        assert_eq!(config.control.listen.to_string(), "127.0.0.1:7400");
        assert_eq!(config.data.listen.to_string(), "127.0.0.1:7401");
        assert_eq!(
            (config.nbd.listen, config.nbd.socket.clone(), config.metrics),
            (None, None, None)
        );
        assert_eq!(config.disks[0].memory, ByteSize(64 << 20));
        assert_eq!(
            (config.log.format, config.log.level.as_str()),
            (LogFormat::Human, "info")
        );
    }

    #[test]
    fn the_printed_default_is_valid_as_it_is_and_with_every_key_switched_on() {
        parse(COMMENTED_DEFAULT).unwrap();
        let all_on: String = COMMENTED_DEFAULT
            .lines()
            .map(|line| match line.strip_prefix('#') {
                Some(key) if !key.starts_with(' ') => format!("{key}\n"),
                _ => format!("{line}\n"),
            })
            .collect();
        let config = parse(&all_on).unwrap();
        assert!(
            config
                .encryption
                .is_some_and(|keys| keys.file.is_some() && keys.vault.is_some())
        );
        assert!(config.nbd.tls.is_some() && config.nbd.socket.is_some() && config.metrics.is_some());
    }

    #[test]
    fn an_unknown_key_is_named_with_file_line_and_the_allowed_ones() {
        let message = refusal(&format!("{LEAST}memroy = \"1GiB\"\n"));
        for part in ["/etc/cairn/engine.toml", "line 5", "memroy", "`path`", "`memory`"] {
            assert!(message.contains(part), "{part} is missing in: {message}");
        }
        assert!(refusal(&format!("nmae = \"b\"\n{LEAST}")).contains("nmae"));
    }

    #[test]
    fn listeners_open_to_the_network_are_refused_with_the_reason() {
        for (section, key) in [
            ("control", "control.listen"),
            ("data", "data.listen"),
            ("nbd", "nbd.listen"),
            ("metrics", "metrics.listen"),
        ] {
            let text = format!("{LEAST}[{section}]\nlisten = \"192.0.2.1:99\"\n");
            let message = refusal(&text);
            assert!(
                message.contains(key) && message.contains("allow_insecure_network"),
                "{message}"
            );
            parse(&format!("allow_insecure_network = true\n{text}")).unwrap();
            parse(&format!("allow_insecure_network = [\"{section}\"]\n{text}")).unwrap();
            let others = ["control", "data", "nbd", "metrics"].map(|name| if name == section { "" } else { name });
            let others: Vec<&str> = others.into_iter().filter(|name| !name.is_empty()).collect();
            assert!(refusal(&format!("allow_insecure_network = {others:?}\n{text}")).contains(key));
        }
        assert!(refusal(&format!("allow_insecure_network = [\"all\"]\n{LEAST}")).contains("'all'"));
    }

    #[test]
    fn listeners_that_ask_who_connects_may_be_reached() {
        let files = "certificate = \"/c\"\nkey = \"/k\"\n";
        let control = format!("{LEAST}[control]\nlisten = \"192.0.2.1:99\"\n[tls]\n{files}authority = \"/a\"\n");
        assert_eq!(
            parse(&control).unwrap().plain(Listener::Control),
            PlainFrom::ThisMachine
        );
        let strict = parse(&format!("{control}required = true\n").replace("/c\"", "/tls/{name}.pem\"")).unwrap();
        let certificate = strict.tls.as_ref().unwrap().paths.certificate.clone();
        assert_eq!(certificate, PathBuf::from(format!("/tls/{}.pem", strict.name)));
        assert_eq!(strict.plain(Listener::Control), PlainFrom::Nobody);
        let nbd = format!("{LEAST}[nbd]\nlisten = \"192.0.2.1:99\"\n[nbd.tls]\n{files}client_ca = \"/a\"\n");
        assert!(refusal(&nbd).contains("nbd.listen"), "clients may do without TLS");
        parse(&format!("{nbd}required = true\n")).unwrap();
    }

    #[test]
    fn an_unspecified_address_needs_one_that_others_can_dial() {
        let text = format!("allow_insecure_network = true\n{LEAST}[data]\nlisten = \"0.0.0.0:7401\"\n");
        assert!(refusal(&text).contains("data.advertise"));
        parse(&format!("{text}advertise = \"192.0.2.7:7401\"\n")).unwrap();
    }

    #[test]
    fn values_out_of_range_are_named_with_their_rule() {
        let check = |text: &str, parts: [&str; 2]| {
            let message = refusal(text);
            for part in parts {
                assert!(message.contains(part), "{part} not in: {message}");
            }
        };
        check(&LEAST.replace("\"a\"", "\"A_1\""), ["`name`", "A_1"]);
        check(&LEAST.replace("name = \"a\"", ""), ["`name`", "unique"]);
        check(&format!("host = \"a:1\"\n{LEAST}"), ["`host`", "without a port"]);
        for (added, key, part) in [
            ("memory = \"1MiB\"", "disk.memory", "8 MiB"),
            ("memory = \"lots\"", "disk.memory", "lots"),
            ("scrub_rate = \"1KiB\"", "disk.scrub_rate", "64 KiB"),
            ("scrub_rate = \"fast\"", "disk.scrub_rate", "fast"),
            (
                "map_memory = \"1KiB\"",
                "disk.map_memory",
                "it must be 256 KiB to 1 TiB, or 0",
            ),
            ("flatten_rate = \"1KiB\"", "disk.flatten_rate", "64 KiB"),
            ("warning_percent = 95", "disk.warning_percent", "95 and 90"),
            ("alarm_percent = 100", "disk.alarm_percent", "from 1 to 99"),
            ("[control]\nlisten = \"localhost:1\"", "control.listen", "localhost:1"),
            ("[nbd]\nconnections_max = 0", "nbd.connections_max", "'0'"),
            ("[log]\nlevel = \"loud\"", "log.level", "loud"),
            ("[log]\nformat = \"xml\"", "xml", "human"),
            ("[[disk]]\npath = \"/tmp/a.disk\"", "disk.path", "twice"),
            ("[control]\nseeds = [\"10.0.0:1\"]", "control.seeds", "10.0.0:1"),
        ] {
            check(&format!("{LEAST}{added}\n"), [key, part]);
        }
    }

    #[test]
    fn one_file_serves_all_nodes_when_the_environment_says_who_each_is() {
        let text = "data_dir = \"/d\"\nallow_insecure_network = true\n[control]\nlisten = \"0.0.0.0:7400\"\nseeds = \
                    [\"engines.cairn-system.svc:7400\"]\n[data]\nlisten = \"0.0.0.0:7401\"\n";
        assert!(refusal(text).contains("`name`"));
        let overrides = Overrides {
            name: Some("ip-10-0-1-7.eu-west-1.compute.internal".to_owned()),
            host: Some("10.0.1.7".to_owned()),
            ..Overrides::default()
        };
        let config = Config::parse(Path::new("x"), text, &overrides).unwrap();
        assert_eq!(config.advertised(7400, None), "10.0.1.7:7400");
        assert_eq!(config.advertised(7400, Some("node:7500")), "10.0.1.7:7500");
        assert!(config.disks.is_empty());
    }

    #[test]
    fn flags_stand_in_the_place_of_the_files_values() {
        let overrides = Overrides {
            name: Some("b".to_owned()),
            control_listen: Some("127.0.0.1:9".to_owned()),
            log_format: Some(LogFormat::Json),
            ..Overrides::default()
        };
        let config = Config::parse(Path::new("x"), LEAST, &overrides).unwrap();
        assert_eq!((config.name.as_str(), config.control.listen.port()), ("b", 9));
        assert_eq!(config.log.format, LogFormat::Json);
    }
}
