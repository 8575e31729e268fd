//! `cairn authority …`, `cairn login` and `cairn context …`: the certificate authority, and this user's credentials.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_api::control::{CreateJoinTokenRequest, GetClusterRequest, GetNodeRequest};
use cairn_client::Engines;
use cairn_tls::{Authority, AuthorityError, Identity, JoinToken, NoToken, Paths, pem};
use tonic::Response;

use crate::args::{AuthorityCreateArgs, AuthorityIssueArgs, AuthorityTokenArgs, ContextUseArgs, GlobalArgs, LoginArgs};
use crate::context::Context;
use crate::contexts::{self, ContextRecord, Contexts, make_folder, write_private};
use crate::error::{CliError, Kind};
use crate::output::Output;
use crate::progress;
use crate::views::{AuthorityView, ContextListView, ContextView, IssuedView, LoginView, TokenView};

/// The file names of the CA's certificate and private key.
const AUTHORITY_FILE: &str = "authority.pem";
const AUTHORITY_KEY_FILE: &str = "authority.key";

fn refuse(error: &AuthorityError) -> CliError {
    CliError::failed(error.to_string(), "")
}

/// `cairn authority create`.
pub(crate) fn create(output: Output, args: &AuthorityCreateArgs) -> Result<(), CliError> {
    // Checks that the cluster's name is valid in a certificate's identity.
    named(&args.cluster, "engine/a")?;
    let (key_file, file): (PathBuf, PathBuf) = (args.folder.join(AUTHORITY_KEY_FILE), args.folder.join(AUTHORITY_FILE));
    if let Some(existing) = [&key_file, &file].into_iter().find(|own| own.exists()) {
        let what = format!("{} already exists, and belongs to another CA", existing.display());
        return Err(CliError::new(Kind::Conflict, what, "choose another folder"));
    }
    make_folder(&args.folder)?;
    let (authority, key) = Authority::create(&args.cluster).map_err(|error| refuse(&error))?;
    write_private(&key_file, &key)?;
    write_private(&file, authority.certificate())?;
    output.show(&AuthorityView {
        cluster: args.cluster.clone(),
        folder: args.folder.display().to_string(),
    })
}

fn named(cluster: &str, who: &str) -> Result<Identity, CliError> {
    let identity = format!("{cluster}/{who}").parse();
    identity.map_err(|error: cairn_tls::IdentityError| CliError::new(Kind::Usage, error.to_string(), ""))
}

/// The cluster that the certificate in `paths` names, even if the certificate has expired.
fn cluster_in(paths: &Paths) -> Option<String> {
    let identity: Identity = Identity::of(pem::certificates(&paths.certificate).ok()?.first()?).ok()?;
    Some(identity.cluster)
}

/// `cairn authority issue`.
pub(crate) fn issue(output: Output, args: &AuthorityIssueArgs) -> Result<(), CliError> {
    let authority = Authority::load(
        &args.authority.join(AUTHORITY_FILE),
        &args.authority.join(AUTHORITY_KEY_FILE),
    )
    .map_err(|error| refuse(&error))?;
    let cluster = args.cluster.as_deref().or(authority.cluster()).ok_or_else(|| {
        let what = "the CA certificate does not say which cluster it is for";
        CliError::new(Kind::Usage, what, "name the cluster with --cluster")
    })?;
    let identity = named(cluster, &args.identity)?;
    let paths: Paths = Paths::in_folder(&args.to);
    let chain = pem::certificates(&paths.certificate).unwrap_or_default();
    // NBD clients would reject a renewed certificate without its hosts.
    let renewed = chain
        .first()
        .filter(|old| args.host.is_empty() && Identity::of(old).is_ok_and(|own| own == identity));
    let issued = match renewed {
        Some(old) => authority.renew(&identity, args.days, old),
        None => authority.issue_at(&identity, args.days, &authority.hosts_for(&identity, &args.host)),
    }
    .map_err(|error| refuse(&error))?;
    if let Some(other) = cluster_in(&paths).filter(|other| other != cluster) {
        let what: String = format!(
            "{} has a certificate of cluster {other}, not of {cluster}",
            args.to.display()
        );
        return Err(CliError::new(
            Kind::Conflict,
            what,
            "choose another folder, or delete that one",
        ));
    }
    // During a CA rotation, peers still present certificates of the other CA, so it stays trusted.
    let trusted: String = match paths.authority.exists() {
        true => pem::text(&paths.authority).map_err(|error| CliError::failed(error.to_string(), ""))?,
        false => String::new(),
    };
    let (bundle, other_authorities): (String, usize) = authority.beside(&trusted);
    let written = paths.write(&issued.certificate, &issued.key, &bundle);
    written.map_err(|error| CliError::failed(error.to_string(), ""))?;
    output.show(&IssuedView {
        identity: identity.to_string(),
        folder: args.to.display().to_string(),
        days: args.days,
        other_authorities,
    })
}

/// `cairn authority token`.
pub(crate) async fn token(context: &Context, args: &AuthorityTokenArgs) -> Result<(), CliError> {
    let request = CreateJoinTokenRequest {
        who: args.who.clone(),
        valid_s: u32::try_from(args.valid.as_secs()).unwrap_or(u32::MAX).max(1),
    };
    let what = format!("there is no token for {}", args.who);
    let made = context.call(&what, async |client| client.create_join_token(request.clone()).await);
    let made = made.await?;
    context.output.show(&TokenView {
        token: made.token,
        identity: made.identity,
        valid_s: made.valid_s,
    })
}

/// Redeems a join token for a certificate, and writes it to `folder`. Returns the issuing engine's address.
async fn redeem(token: &str, folder: &Path, timeout: Duration) -> Result<String, CliError> {
    let token: JoinToken = token
        .parse()
        .map_err(|error: NoToken| CliError::new(Kind::Usage, error.to_string(), ""))?;
    let enrolled = token.redeem(None, timeout).await;
    let enrolled =
        enrolled.map_err(|error| CliError::failed(error.to_string(), "`cairn authority token` makes another token"))?;
    let written = Paths::in_folder(folder).write(&enrolled.certificate, &enrolled.key, &enrolled.authority);
    written.map_err(|error| CliError::failed(error.to_string(), ""))?;
    Ok(token.address)
}

/// Extends `known` by the addresses of all the cluster's engines, so that the context survives the loss of any one.
async fn all_engines(asked: &Engines, known: Vec<String>) -> Vec<String> {
    let cluster = asked
        .call("the cluster's engines are not known", async |client| {
            client
                .get_cluster(GetClusterRequest {
                    nodes_only: false,
                    without_volumes: true,
                })
                .await
                .map(Response::into_inner)
        })
        .await;
    let nodes = cluster.map(|cluster| cluster.nodes).unwrap_or_default();
    let mut engines = known;
    for address in nodes.into_iter().filter_map(|node| Some(node.spec?.control_address)) {
        if !address.is_empty() && !engines.contains(&address) {
            engines.push(address);
        }
    }
    engines
}

fn copy(from: &Paths, to: &Paths) -> Result<(), CliError> {
    let read = |from: &Path| {
        fs::read_to_string(from)
            .map_err(|error| CliError::failed(format!("cannot read {}: {error}", from.display()), ""))
    };
    let written = to.write(&read(&from.certificate)?, &read(&from.key)?, &read(&from.authority)?);
    written.map_err(|error| CliError::failed(error.to_string(), ""))
}

/// Whether a login would replace the only copy of a key for another cluster. Clusters may have the same name, or the same CA.
fn is_for_another_cluster(known: &Paths, args: &LoginArgs) -> bool {
    let Ok(trusted) = pem::certificates(&known.authority) else {
        return false;
    };
    if let Some(token) = &args.token {
        return token
            .parse()
            .is_ok_and(|token: JoinToken| !trusted.iter().any(|own| token.is_of(own)));
    }
    args.identity.as_deref().map(Paths::in_folder).is_some_and(|new| {
        pem::certificates(&new.authority).is_ok_and(|offered| !offered.iter().any(|own| trusted.contains(own)))
            || cluster_in(&new)
                .zip(cluster_in(known))
                .is_some_and(|(one, other)| one != other)
    })
}

/// `cairn login`: tests the credentials against an engine before it saves the context.
pub(crate) async fn login(global: &GlobalArgs, args: &LoginArgs) -> Result<(), CliError> {
    let mut engines = global.engines_named();
    if engines.is_empty() && args.token.is_none() {
        let remedy = "name some: cairn login prod --engine HOST,HOST --identity FOLDER";
        return Err(CliError::new(
            Kind::Usage,
            "a context needs the cluster's engines",
            remedy,
        ));
    }
    if named(&args.name, "viewer/a").is_err() {
        let what = format!("'{}' cannot be a context's name", args.name);
        return Err(CliError::new(
            Kind::Usage,
            what,
            "use letters, digits, '.', '-' and '_'",
        ));
    }
    let path = contexts::path()?;
    let folder = path.with_file_name(&args.name);
    if is_for_another_cluster(&Paths::in_folder(&folder), args) {
        let what: String = format!("context '{}' is for another cluster or CA", args.name);
        let remedy: String = format!("choose another name, or delete {} with its key", folder.display());
        return Err(CliError::new(Kind::Conflict, what, remedy));
    }
    let identity = match (&args.token, &args.identity) {
        (Some(token), _) => {
            let address = redeem(token, &folder, global.timeout).await?;
            if engines.is_empty() {
                engines.push(address);
            }
            &folder
        }
        (None, identity) => identity.as_ref().unwrap_or(&folder),
    };
    let credentials = contexts::credentials(identity)?;
    let current = credentials.current();
    let asked = progress::engines(engines.clone(), global.timeout).known_by(Some(credentials));
    let node = asked
        .call("the login was not verified", async |client| {
            client.get_node(GetNodeRequest {}).await.map(Response::into_inner)
        })
        .await?;
    if args.token.is_some() && global.engines_named().is_empty() {
        engines = all_engines(&asked, engines).await;
    }
    // A redeemed token has written its files to `folder` already.
    if let Some(identity) = &args.identity {
        copy(&Paths::in_folder(identity), &Paths::in_folder(&folder))?;
    }
    let mut known = Contexts::load(&path)?;
    let record = ContextRecord {
        engines,
        identity: folder,
    };
    known.contexts.insert(args.name.clone(), record);
    known.current = Some(args.name.clone());
    known.save(&path)?;
    Output(global.output).show(&LoginView {
        context: args.name.clone(),
        identity: current.identity.to_string(),
        engine: node.name,
    })
}

/// `cairn context list`.
pub(crate) fn list(output: Output) -> Result<(), CliError> {
    let known = Contexts::load(&contexts::path()?)?;
    let view = |(name, record): (&String, &ContextRecord)| {
        let own = contexts::credentials(&record.identity)
            .ok()
            .map(|credentials| credentials.current());
        ContextView {
            name: name.clone(),
            current: known.current.as_ref() == Some(name),
            engines: record.engines.clone(),
            identity: own.as_ref().map(|own| own.identity.to_string()),
            expires_unix_s: own.map(|own| own.ends_unix_s),
        }
    };
    output.show(&ContextListView {
        contexts: known.contexts.iter().map(view).collect(),
    })
}

/// `cairn context use`.
pub(crate) fn choose(output: Output, args: &ContextUseArgs) -> Result<(), CliError> {
    let path = contexts::path()?;
    let mut known = Contexts::load(&path)?;
    known.named(&args.name)?;
    known.current = Some(args.name.clone());
    known.save(&path)?;
    list(output)
}
