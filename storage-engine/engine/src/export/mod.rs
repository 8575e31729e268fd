//! `cairn disk export`: copies a volume or snapshot from a disk that no engine uses ([`cairn_export`]).
//!
//! | module | job |
//! |---|---|
//! | `disk` | opens a disk and reads its regions |
//! | `surroundings` | finds the configuration and data directory of the disk's engine |
//! | `catalogues` | reads the catalogue from disks and data directories |
//! | `choice` | lists what the disk has, and finds what a name means |
//! | `cipher` | unwraps the key of an encrypted volume, and refuses what may be ciphertext |
//! | `target` | writes the image |
//! | `report` | tells the user |
//!
//! Everything that can be refused is refused before the first byte is written. Exit code 0 means that the image has all that the
//! replica acknowledged.

mod catalogues;
mod choice;
mod cipher;
mod disk;
mod report;
mod surroundings;
mod target;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE, ByteSize, Lba};
use cairn_client::{Failure, Kind};
use cairn_crypto::VolumeCipher;
use cairn_export::{Image, Piece, Region};
use serde::Deserialize;

use self::catalogues::Catalogues;
use self::choice::{Choice, Contents};
use self::disk::OpenDisk;
use self::report::Report;
use self::surroundings::Surroundings;
use self::target::Target;

/// The arguments of `cairn disk export`.
#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct Request {
    path: PathBuf,
    volume: Option<String>,
    file: Option<PathBuf>,
    catalogue: Vec<PathBuf>,
    config: Option<PathBuf>,
    master_keys: Option<PathBuf>,
    region: Option<u8>,
    force: bool,
    #[serde(default)]
    as_stored: bool,
    wait: bool,
    linger: bool,
    is_json: bool,
}

/// Carries out a request, which is JSON; the exit codes are those of `cairn`.
pub fn run(request: &str) -> ExitCode {
    let request: Result<Request, Failure> = serde_json::from_str(request).map_err(|error| {
        let what = format!("cairn-engine does not understand the request: {error}");
        Failure::new(Kind::Usage, what, "use cairn and cairn-engine of the same release")
    });
    match request.and_then(|request| export(&request)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => report::fail(&failure),
    }
}

fn export(request: &Request) -> Result<(), Failure> {
    let disk: OpenDisk = match OpenDisk::open(&request.path) {
        Err(failure) if request.wait && failure.kind == Kind::Conflict => {
            report::waiting(&request.path);
            OpenDisk::await_release(&request.path)?
        }
        opened => opened?,
    };
    if let Some(file) = &request.file {
        target::check(file, &request.path, request.force)?;
    }
    let mut report = Report::new(request.is_json, request.file.as_deref().is_some_and(target::is_stdout));
    let regions: Vec<Region<'_>> = disk.regions()?;
    let surroundings: Surroundings = Surroundings::find(request, &disk)?;
    let catalogues: Catalogues = Catalogues::gather(request, &disk, &regions, &surroundings)?;
    if disk.is_derived {
        report.warn("both superblocks of the disk are lost: its layout is derived from its segments");
    }
    catalogues.problems.iter().for_each(|problem| report.warn(problem));
    if regions.iter().any(|region| region.is_checkpoint_damaged) {
        report.warn("an anchor or the last checkpoint of the disk is corrupt: what is left of them and the log are read instead");
    }
    let contents = Contents::new(&request.path, &regions, &catalogues);
    let (Some(name), Some(file)) = (&request.volume, &request.file) else {
        report.list(&contents);
        return Ok(());
    };
    let choice: Choice<'_> = contents.choose(name, request.region)?;
    write(request, (&surroundings, &catalogues), choice, file, report)
}

fn write(
    request: &Request,
    (surroundings, catalogues): (&Surroundings, &Catalogues),
    choice: Choice<'_>,
    file: &Path,
    mut report: Report,
) -> Result<(), Failure> {
    let image: Image<'_> = choice.image;
    let doubts: Vec<String> = image.doubts();
    // A resize may be among lost entries.
    let size_bytes: u64 = match choice.catalogued_bytes {
        Some(bytes) if !doubts.is_empty() => bytes.max(image.size_blocks() * BLOCK_BYTES),
        _ => image.size_blocks() * BLOCK_BYTES,
    };
    if catalogues.is_encrypted(choice.group) == Some(true)
        && let Some(warning) = crate::limits::keep_out_of_swap()
    {
        report.warn(&warning);
    }
    let cipher: Option<Arc<VolumeCipher>> =
        cipher::open(request, surroundings, catalogues, catalogues.cluster, choice.group)?;
    if catalogues.is_encrypted(choice.group).is_none() {
        match request.as_stored {
            true => report.warn("no catalogue knows this volume. If it is encrypted, the image is ciphertext"),
            false => cipher::require_plaintext(&image, choice.group)?,
        }
    }
    report.say(&format!(
        "Exporting {}, {}, from {}.",
        choice.title,
        ByteSize(size_bytes),
        request.path.display()
    ));
    report.warn(choice.risk);
    choice
        .caveats
        .iter()
        .chain(&image.caveats())
        .for_each(|caveat| report.warn(caveat));
    doubts.iter().for_each(|doubt| report.doubt(doubt));
    if cipher.is_some() {
        report.say("The volume is encrypted. The image is not.");
    }
    let mut target: Target = Target::create(file, size_bytes, request.force)?;
    let copied: std::io::Result<()> = copy(&image, cipher.as_deref(), &mut target, &mut report);
    copied
        .and_then(|()| target.finish())
        .map_err(|error| cannot_write(file, &error))?;
    let finished: Result<(), Failure> = report.finish(file, size_bytes);
    if request.linger {
        // Waits until standard input is closed. A read error counts as its end.
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
    }
    finished
}

fn copy(
    image: &Image<'_>,
    cipher: Option<&VolumeCipher>,
    target: &mut Target,
    report: &mut Report,
) -> std::io::Result<()> {
    let mut plain: Vec<u8> = vec![0; BLOCK_SIZE as usize];
    image.read(&mut |lba: Lba, piece: Piece| {
        let offset: u64 = lba.0 * BLOCK_BYTES;
        report.progress(lba.0, image.size_blocks());
        match (piece, cipher) {
            (Piece::Data(stored), Some(cipher)) => {
                cipher.decrypt(lba, &stored, &mut plain);
                target.write(offset, &plain)
            }
            (Piece::Data(stored), None) => target.write(offset, &stored),
            (Piece::Lost(loss), _) => {
                report.lose(offset, loss);
                Ok(())
            }
        }
    })
}

fn cannot_write(file: &Path, error: &std::io::Error) -> Failure {
    Failure::failed(
        format!("'{}' cannot be written: {error}", file.display()),
        "name a file in a writable directory with enough space, or `-` for standard output",
    )
}
