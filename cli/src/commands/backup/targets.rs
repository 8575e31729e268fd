//! `cairn backup target …`.

use std::fmt;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf, absolute};

use cairn_backup::{Bucket, Error, KeyKeeper, Location, Target, check_name};
use cairn_tls::pem;

use super::job::{Job, credentials, told};
use crate::args::{StoreKind, TargetAddArgs};
use crate::contexts;
use crate::error::{CliError, Kind};
use crate::views::{TargetAddedView, TargetListView, TargetView};

/// A key with comments, in UTF-16.
const KEY_FILE_BYTES_MAX: u64 = 64 << 10;

struct KeyFile<'a>(&'a Path);

impl fmt::Display for KeyFile<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "the file {}", self.0.display())
    }
}

impl KeyKeeper for KeyFile<'_> {
    fn read(&self) -> Result<Option<Vec<u8>>, Error> {
        let mut bytes: Vec<u8> = Vec::new();
        match File::open(self.0).and_then(|file| file.take(KEY_FILE_BYTES_MAX).read_to_end(&mut bytes)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::Invalid(format!(
                "cannot read the recovery key from {self}: {error}"
            ))),
            _ => Ok((!bytes.is_empty()).then_some(bytes)),
        }
    }

    fn write(&self, text: &str) -> Result<(), Error> {
        let write = || {
            let mut file: File = pem::private_options().append(true).create(true).open(self.0)?;
            if !file.metadata().is_ok_and(|known| known.is_file() && known.len() == 0) {
                return Err(io::Error::other("it is no empty file"));
            }
            #[cfg(unix)]
            file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            absolute(self.0)?.parent().map_or(Ok(()), pem::flush_folder)
        };
        write().map_err(|error| {
            Error::Failed(format!(
                "no repository was made: cannot write the recovery key to {self}: {error}"
            ))
        })
    }
}

fn location(args: &TargetAddArgs) -> Result<Location, CliError> {
    let refuse = |what: String, remedy: &str| CliError::new(Kind::Usage, what, remedy);
    if args.kind == StoreKind::S3 {
        let bucket = Bucket::parse(&args.place, &args.region, args.endpoint.as_deref()).map_err(told)?;
        let given = credentials().ok_or_else(|| {
            refuse(
                format!("there are no credentials for {bucket}"),
                "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            )
        })?;
        return Ok(Location::S3(bucket, given));
    }
    let path: Option<PathBuf> = absolute(&args.place).ok().filter(|_| !args.place.contains("://"));
    let path: PathBuf = path.ok_or_else(|| {
        refuse(
            format!("'{}' is no directory", args.place),
            "mount it and name the path, or write s3 for a bucket",
        )
    })?;
    if absolute(&args.recovery_key_file).is_ok_and(|file| file.starts_with(&path)) {
        return Err(refuse(
            format!(
                "the recovery key would be in {}, beside what it protects",
                path.display()
            ),
            "name a file elsewhere",
        ));
    }
    Ok(Location::Dir(path))
}

pub(super) fn add(job: &Job<'_>, args: &TargetAddArgs) -> Result<(), CliError> {
    let name: &str = &args.name;
    check_name("target", name).map_err(told)?;
    let location: Location = location(args)?;
    match (job.targets.own.load(name), &location) {
        (Ok(known), _) if known.location != location && known.location.to_string() != location.to_string() => {
            let remedy: String = format!("choose another name, or `cairn backup target remove {name}` first");
            return Err(CliError::new(
                Kind::Conflict,
                format!("target '{name}' is there already, at {}", known.location),
                remedy,
            ));
        }
        (Ok(known), Location::Dir(_)) => {
            if let Err(absent @ Error::Unavailable(_)) = known.open(job.runtime, job.global.timeout) {
                return Err(told(absent).with_remedy(format!(
                    "for a new repository there, `cairn backup target remove {name}` first"
                )));
            }
        }
        (_, Location::Dir(path)) => contexts::make_folder(path)?,
        _ => {}
    }
    let (target, created) = Target::add(
        location,
        &KeyFile(&args.recovery_key_file),
        job.runtime,
        job.global.timeout,
    )
    .map_err(told)?;
    job.targets.own.save(name, &target).map_err(told)?;
    job.output.show(&TargetAddedView {
        target: TargetView::new(name, &target),
        created,
        recovery_key_file: args.recovery_key_file.display().to_string(),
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

pub(super) fn remove(job: &Job<'_>, name: &str) -> Result<(), CliError> {
    job.targets
        .holder(name)
        .and_then(|holder| holder.remove(name))
        .map_err(told)?;
    list(job)
}
