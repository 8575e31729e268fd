//! `cairn backup target …`.
//!
//! Only `add` reads credentials from the environment, since only there does the user name the store that they are for.

use std::fmt;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf, absolute};
use std::time::Duration;

use cairn_api::reason::Reason;
use cairn_backup::{
    Added, Bucket, Credentials, Error, Filesystem, Identity, KeyKeeper, Location, Provider, Target, Targets, Watchdog,
    check_name,
};
use cairn_tls::pem;

use super::job::{Job, to_cli_error};
use crate::args::{IdentityKind, StoreKind, TargetAddArgs};
use crate::contexts;
use crate::error::{CliError, Kind};
use crate::output::remark;
use crate::views::{TargetAddedView, TargetListView, TargetView};

/// Enough for a recovery key with comments, even in UTF-16.
const KEY_FILE_BYTES_MAX: u64 = 64 << 10;

const REGION_DEFAULT: &str = "us-east-1";

struct KeyFile<'a> {
    path: &'a Path,
    may_reuse: bool,
    /// The file may be on the same file server as a directory that hangs.
    timeout: Duration,
}

impl fmt::Display for KeyFile<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "the file {}", self.path.display())
    }
}

impl KeyKeeper for KeyFile<'_> {
    fn read(&self) -> Result<Option<Vec<u8>>, Error> {
        let read = |path: &Path| -> io::Result<Vec<u8>> {
            let mut bytes: Vec<u8> = Vec::new();
            File::open(path)?.take(KEY_FILE_BYTES_MAX).read_to_end(&mut bytes)?;
            Ok(bytes)
        };
        match Watchdog::new(self.path, self.timeout).run(read)? {
            Ok(bytes) => Ok((!bytes.is_empty()).then_some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::Invalid(format!(
                "cannot read the recovery key from {self}: {error}"
            ))),
        }
    }

    fn write(&self, text: &str) -> Result<(), Error> {
        let text: String = text.to_owned();
        let write = move |path: &Path| -> io::Result<()> {
            let mut file: File = pem::open_private(File::options().append(true).create(true), path)?;
            if !file.metadata().is_ok_and(|known| known.is_file() && known.len() == 0) {
                return Err(io::Error::other("it is not an empty file"));
            }
            #[cfg(unix)]
            file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            absolute(path)?.parent().map_or(Ok(()), pem::flush_folder)
        };
        Watchdog::new(self.path, self.timeout).run(write)?.map_err(|error| {
            Error::Failed(format!(
                "nothing was changed: cannot write the recovery key to {self}: {error}"
            ))
        })
    }

    fn admit_reuse(&self) -> Result<(), Error> {
        if self.may_reuse {
            return Ok(());
        }
        let why: String = format!(
            "the location is empty, and the key in {self} was generated for another repository: if you expected backups, check the \
             mount or the prefix. For a new repository, name a new file, or give --reuse-key to let one key open both"
        );
        Err(Error::Refused(Reason::NeedsForce, why))
    }
}

/// Prints a new recovery key, for a command that runs in a pod whose files the user cannot fetch.
struct StandardOutput;

impl fmt::Display for StandardOutput {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the standard output")
    }
}

impl KeyKeeper for StandardOutput {
    fn read(&self) -> Result<Option<Vec<u8>>, Error> {
        Ok(None)
    }

    fn write(&self, text: &str) -> Result<(), Error> {
        let written: io::Result<()> = io::stdout()
            .write_all(text.as_bytes())
            .and_then(|()| io::stdout().flush());
        written.map_err(|error| Error::Failed(format!("cannot write the recovery key to {self}: {error}")))
    }

    fn admit_reuse(&self) -> Result<(), Error> {
        Ok(())
    }
}

/// Builds a bucket's location. If `saved` is the same bucket, it supplies the region, endpoint and identity that are
/// not given. It supplies no access key, or a rotation without the environment variables would seem to succeed.
fn bucket(args: &TargetAddArgs, provider: Provider, saved: Option<&Location>) -> Result<Location, CliError> {
    let meant: Option<&str> = match Provider::of(&args.place) {
        Provider::Google if provider != Provider::Google => Some("gcs"),
        Provider::Azure if provider != Provider::Azure => Some("azure"),
        _ => None,
    };
    if let Some(kind) = meant {
        return Err(CliError::new(
            Kind::Usage,
            format!("the URL of target '{}' is that of another kind of storage", args.name),
            format!("write {kind} before it"),
        ));
    }
    let (region, endpoint): (Option<&str>, Option<&str>) = (args.region.as_deref(), args.endpoint.as_deref());
    let (bucket, identity): (Bucket, Option<Credentials>) = if let Some(Location::Bucket(known, credentials)) = saved
        && let Some(same) = known.parse_again(provider, &args.place, region, endpoint)
    {
        (same, credentials.is_identity().then(|| credentials.clone()))
    } else {
        let region: &str = region.unwrap_or(REGION_DEFAULT);
        (
            Bucket::parse(provider, &args.place, region, endpoint).map_err(to_cli_error)?,
            None,
        )
    };
    let given: Option<Credentials> = match args.identity {
        Some(IdentityKind::Workload) => Some(Identity::Workload.into()),
        Some(IdentityKind::Instance) => Some(Identity::Instance.into()),
        None => Credentials::find(provider, |name| std::env::var(name).ok()).or(identity),
    };
    let given: Credentials = given.ok_or_else(|| {
        CliError::new(
            Kind::Usage,
            format!("there are no credentials for {bucket}"),
            format!("set {}, or choose an --identity", provider.variables()),
        )
    })?;
    Ok(Location::Bucket(bucket, given))
}

fn location(args: &TargetAddArgs, saved: Option<&Location>) -> Result<Location, CliError> {
    let refuse = |what: String, remedy: &str| CliError::new(Kind::Usage, what, remedy);
    match args.kind {
        StoreKind::S3 => return bucket(args, Provider::S3, saved),
        StoreKind::Gcs => return bucket(args, Provider::Google, saved),
        StoreKind::Azure => return bucket(args, Provider::Azure, saved),
        StoreKind::Dir if args.identity.is_some() => {
            return Err(refuse(
                "a directory needs no identity".to_owned(),
                "leave out --identity",
            ));
        }
        StoreKind::Dir => {}
    }
    let is_path: bool = !args.place.contains("://") && !args.place.contains(char::is_control);
    let path: Option<PathBuf> = absolute(&args.place).ok().filter(|_| is_path);
    let path: PathBuf = path.ok_or_else(|| {
        refuse(
            format!("'{}' is not a directory", args.place),
            "mount it and name the path, or write s3, gcs or azure for a bucket",
        )
    })?;
    if let Some(file) = &args.recovery_key_file {
        keep_apart(file, &path)?;
    }
    Ok(Location::Dir(path))
}

fn keep_apart(key_file: &Path, directory: &Path) -> Result<(), CliError> {
    if absolute(key_file).is_ok_and(|file| file.starts_with(directory)) {
        return Err(CliError::new(
            Kind::Usage,
            format!(
                "the recovery key would be in {}, beside what it protects",
                directory.display()
            ),
            "name a file elsewhere",
        ));
    }
    Ok(())
}

/// Creates a new target's directory if it is missing. Returns how many directories that has created.
fn make_missing(path: &Path) -> Result<usize, CliError> {
    let missing: usize = path.ancestors().take_while(|folder| !folder.exists()).count();
    if missing > 0 {
        Filesystem::require_lasting(path).map_err(to_cli_error)?;
        contexts::make_folder(path)?;
    }
    Ok(missing)
}

/// Removes the `count` directories of a failed `add`. Left empty, they would look like a file server that is not
/// mounted.
fn remove_empty(path: &Path, count: usize) {
    for folder in path.ancestors().take(count) {
        let _ = std::fs::remove_dir(folder);
    }
}

fn has_backups(path: &Path) -> bool {
    path.join("backups")
        .read_dir()
        .is_ok_and(|mut all| all.next().is_some())
}

/// Gives a known target new credentials. That needs no recovery key, which is meant to be kept elsewhere.
fn renew(job: &Job<'_>, args: &TargetAddArgs, location: Location) -> Result<(), CliError> {
    let name: &str = &args.name;
    let holder: &Targets = job.targets.holder(name).map_err(to_cli_error)?;
    let known: Option<Target> = holder.load(name).ok();
    let mut target: Target = known
        .filter(|known| known.location.to_string() == location.to_string())
        .ok_or_else(|| {
            CliError::new(
                Kind::Usage,
                format!("there is no target '{name}' at {location} yet, so its recovery key is needed"),
                "add --recovery-key-file FILE",
            )
        })?;
    target.location = location;
    target.allows_local_sleep |= args.allow_local_sleep;
    target.open(job.runtime, job.global.timeout).map_err(to_cli_error)?;
    holder.save(name, &target).map_err(to_cli_error)?;
    job.output.show(&TargetAddedView {
        target: TargetView::new(name, &target),
        created: false,
        recovery_key_file: None,
    })
}

pub(super) fn add(job: &Job<'_>, args: &TargetAddArgs) -> Result<(), CliError> {
    let name: &str = &args.name;
    check_name("target", name).map_err(to_cli_error)?;
    let saved: Option<Location> = job.target(name).ok().map(|target| target.location);
    let location: Location = location(args, saved.as_ref())?;
    let Some(key_file) = &args.recovery_key_file else {
        return renew(job, args, location);
    };
    let known: Option<Target> = job.targets.own.load(name).ok();
    let watched = |path: &Path| Watchdog::new(path, job.global.timeout);
    let mut new_folders: usize = 0;
    match (&known, &location) {
        (Some(known), _) if known.location != location && known.location.to_string() != location.to_string() => {
            let remedy: String = format!("choose another name, or `cairn backup target remove {name}` first");
            return Err(CliError::new(
                Kind::Conflict,
                format!("target '{name}' already exists at {}", known.location),
                remedy,
            ));
        }
        // A directory that still contains backups has only lost the repository's header.
        (Some(_), Location::Dir(path)) if watched(path).run(has_backups).map_err(to_cli_error)? => {}
        (Some(known), Location::Dir(_)) => {
            if let Err(absent @ Error::Unavailable(_)) = known.open(job.runtime, job.global.timeout) {
                return Err(to_cli_error(absent).with_remedy(format!(
                    "for a new repository there, `cairn backup target remove {name}` first"
                )));
            }
        }
        (None, Location::Dir(path)) => new_folders = watched(path).run(make_missing).map_err(to_cli_error)??,
        _ => {}
    }
    let Added {
        mut target,
        is_new: created,
        warnings,
    } = Target::add(
        &location,
        &KeyFile {
            path: key_file,
            may_reuse: args.reuse_key,
            timeout: job.global.timeout,
        },
        known.as_ref(),
        job.targets.common.retired(),
        job.runtime,
        job.global.timeout,
    )
    .inspect_err(|_| {
        if let Location::Dir(path) = &location {
            // The error that is reported is the first one.
            let _ = watched(path).run(move |path| remove_empty(path, new_folders));
        }
    })
    .map_err(to_cli_error)?;
    warnings
        .iter()
        .for_each(|warning| remark(&format!("warning: {warning}")));
    target.allows_local_sleep = args.allow_local_sleep || known.is_some_and(|known| known.allows_local_sleep);
    job.targets.own.save(name, &target).map_err(to_cli_error)?;
    job.output.show(&TargetAddedView {
        target: TargetView::new(name, &target),
        created,
        recovery_key_file: Some(key_file.display().to_string()),
    })
}

pub(super) fn add_key(job: &Job<'_>, name: &str, file: &Path) -> Result<(), CliError> {
    let target: Target = job.target(name)?;
    let add = |keeper: &dyn KeyKeeper| {
        target
            .add_key(keeper, job.runtime, job.global.timeout)
            .map_err(to_cli_error)
    };
    if file == Path::new("-") {
        return add(&StandardOutput);
    }
    if let Location::Dir(path) = &target.location {
        keep_apart(file, path)?;
    }
    add(&KeyFile {
        path: file,
        may_reuse: false,
        timeout: job.global.timeout,
    })?;
    remark(&format!(
        "Keep {} away from this cluster and this machine.",
        file.display()
    ));
    job.output.show(&TargetAddedView {
        target: TargetView::new(name, &target),
        created: false,
        recovery_key_file: Some(file.display().to_string()),
    })
}

pub(super) fn list(job: &Job<'_>) -> Result<(), CliError> {
    let view = |name: String| Ok(TargetView::new(&name, &job.target(&name)?));
    job.output.show(&TargetListView {
        targets: job
            .targets
            .names()
            .into_iter()
            .map(view)
            .collect::<Result<_, CliError>>()?,
    })
}
