//! Generates the flags for volume settings from the table [`SETTINGS`].

use std::fmt::Debug;
use std::marker::PhantomData;

use cairn_api::notes::OWN_PREFIX;
use cairn_api::spec::{Mutability, SETTINGS, Setting, VolumeSpec};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};

const LABEL: &str = "label";

/// A command that accepts volume settings as flags.
pub trait Scope: Clone + Debug {
    /// Whether the command accepts `--label`.
    const HAS_LABELS: bool = true;

    /// Whether the command has a flag for `setting`.
    fn offers(setting: &Setting) -> bool;

    /// Adapts a setting's generated flag to this command.
    fn adjust(_setting: &Setting, flag: Arg) -> Arg {
        flag
    }
}

/// `cairn volume create`.
#[derive(Clone, Debug)]
pub struct Create;

impl Scope for Create {
    fn offers(_: &Setting) -> bool {
        true
    }

    fn adjust(setting: &Setting, flag: Arg) -> Arg {
        match (setting.name, setting.default) {
            ("encrypted", _) => flag.num_args(0).default_missing_value("true").value_name(None),
            ("key-name", _) => flag.requires("encrypted"),
            (_, None) => flag.required(true),
            (_, Some("" | "0s" | "none" | "default" | "false")) => flag,
            // The default is only shown in the help. With `--keep-existing`, a clap default would count as a setting
            // that the user has named.
            (_, Some(default)) => flag.help(format!("{} [default: {default}]", help(setting))),
        }
    }
}

/// `cairn volume clone`.
#[derive(Clone, Debug)]
pub struct CloneVolume;

impl Scope for CloneVolume {
    fn offers(setting: &Setting) -> bool {
        Set::offers(setting) || ["size", "key-name"].contains(&setting.name)
    }
}

/// `cairn backup restore`.
#[derive(Clone, Debug)]
pub struct Restore;

impl Scope for Restore {
    fn offers(setting: &Setting) -> bool {
        setting.name != "size"
    }
}

/// `cairn volume set`.
#[derive(Clone, Debug)]
pub struct Set;

impl Scope for Set {
    fn offers(setting: &Setting) -> bool {
        setting.mutability == Mutability::InPlace
    }
}

/// `cairn volume limit`.
#[derive(Clone, Debug)]
pub struct Limit;

impl Scope for Limit {
    const HAS_LABELS: bool = false;

    fn offers(setting: &Setting) -> bool {
        ["iops", "bandwidth", "burst"].contains(&setting.name)
    }
}

/// `cairn volume protect`.
#[derive(Clone, Debug)]
pub struct Protect;

impl Scope for Protect {
    const HAS_LABELS: bool = false;

    fn offers(setting: &Setting) -> bool {
        ["bin", "points"].contains(&setting.name)
    }

    fn adjust(_: &Setting, flag: Arg) -> Arg {
        flag.group("setting")
    }
}

/// The volume settings that were given on the command line.
#[derive(Clone, Debug)]
pub struct SettingFlags<S>(pub VolumeSpec, PhantomData<S>);

fn offered<S: Scope>() -> impl Iterator<Item = &'static Setting> {
    SETTINGS
        .iter()
        .filter(|setting| setting.has_flag() && S::offers(setting))
}

fn help(setting: &Setting) -> &'static str {
    setting.help.trim_end_matches('.')
}

fn parse_label(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.starts_with(OWN_PREFIX) => Ok((key.to_owned(), value.to_owned())),
        _ => Err(format!(
            "write KEY=VALUE, with a key that does not begin with {OWN_PREFIX}"
        )),
    }
}

impl<S: Scope> Args for SettingFlags<S> {
    fn augment_args(command: Command) -> Command {
        let flags = offered::<S>().map(|setting| {
            let parse = |text: &str| {
                let mut one: VolumeSpec = VolumeSpec::default();
                (setting.set)(&mut one, text).map(|()| one)
            };
            let flag: Arg = Arg::new(setting.name)
                .long(setting.name)
                .action(ArgAction::Set)
                .value_name(setting.value_name)
                .help(help(setting))
                .value_parser(parse);
            S::adjust(
                setting,
                setting.needs.iter().fold(flag, |flag, other| flag.requires(*other)),
            )
        });
        let label: Arg = Arg::new(LABEL)
            .long(LABEL)
            .action(ArgAction::Append)
            .value_name("KEY=VALUE")
            .help("A label for `cairn usage --by label:KEY`; an empty value removes it; repeatable")
            .value_parser(parse_label);
        command.args(flags).args(S::HAS_LABELS.then_some(label))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<S: Scope> FromArgMatches for SettingFlags<S> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = offered::<S>().filter_map(|setting| matches.get_one::<VolumeSpec>(setting.name));
        let spec: VolumeSpec = given.fold(VolumeSpec::default(), VolumeSpec::or);
        // `--cold-after 0` alone turns the policy off, so it also resets the settings that go with it, such as the
        // pool.
        let is_off = |other: &Setting| (other.get)(&spec).as_deref() == other.default;
        let is_implied = |setting: &Setting| {
            S::offers(setting) && offered::<S>().any(|other| setting.needs.contains(&other.name) && is_off(other))
        };
        let implied: VolumeSpec = VolumeSpec::defaults().only(is_implied);
        let mut spec: VolumeSpec = spec.or(&implied);
        if S::HAS_LABELS {
            spec.labels.extend(
                matches
                    .get_many::<(String, String)>(LABEL)
                    .into_iter()
                    .flatten()
                    .cloned(),
            );
        }
        Ok(Self(spec, PhantomData))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0 = Self::from_arg_matches(matches)?.0.or(&self.0);
        Ok(())
    }
}
