//! Turns the errors of the backup library into the command's failures, with advice and an exit code.

use crate::{
    admin_client,
    commands::cluster,
    failure::{Kind, failure, failure_of, with_advice},
    output::message,
};
use rondel_admin::client::Answer;
use rondel_backup::{ClusterError, CreateError, DirectoryError, RemoveError, RestoreError, RewindError};

const FULL_DISK_ADVICE: &str =
    "make room with `rondel backup remove` or a shorter --keep, or name another directory";

/// Carries a failure to find the nodes through the library, so that it keeps its advice and exit code.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(super) struct DiscoveryError(pub(super) anyhow::Error);

pub(super) fn directory_failure(error: DirectoryError) -> anyhow::Error {
    match directory_advice(&error) {
        Some(advice) => with_advice(error.into(), advice.into()),
        None => error.into(),
    }
}

pub(super) fn create_failure(error: CreateError) -> anyhow::Error {
    match error {
        CreateError::Directory(error) => directory_failure(error),
        CreateError::WriteRow(ref cause) if cause.is_disk_full() => {
            with_advice(error.into(), FULL_DISK_ADVICE.into())
        }
        CreateError::Cluster(error) => cluster_failure(error, "see `rondel status`, and try again"),
        _ => error.into(),
    }
}

pub(super) fn restore_failure(error: RestoreError) -> anyhow::Error {
    match error {
        RestoreError::Directory(error) => directory_failure(error),
        RestoreError::Cluster(error) => {
            cluster_failure(error, "see `rondel status`, and run the command again")
        }
        RestoreError::NoBackup | RestoreError::NoBackupThatOld { .. } => {
            failure(error, "see `rondel backup list`")
        }
        RestoreError::NoSuchBackup { ref earlier, .. } => {
            let earlier = earlier
                .as_ref()
                .map(|name| format!("; the last one before it is {name}"))
                .unwrap_or_default();
            let advice = format!(
                "retention may have removed it, unless it was pinned: see `rondel backup list`{earlier}"
            );
            failure_of(Kind::NotFound, &error, advice)
        }
        RestoreError::AmbiguousCluster { ref newest, ref previous } => failure(
            &error,
            format!(
                "choose the cluster to restore: the earlier one with --at {previous}, the later one with --at \
                 {newest}"
            ),
        ),
        RestoreError::NothingSelected { .. } => {
            failure_of(Kind::NotFound, error, "check the spelling and --type, or choose another backup")
        }
        RestoreError::S3Unsupported(_) | RestoreError::TablesUnsupported(_) => {
            failure(error, "upgrade all nodes of the cluster, and run the command again")
        }
        RestoreError::UnreadableKey(_) => failure(error, "name an earlier backup with --at"),
        RestoreError::IsPlan => failure(error, "run `rondel backup apply` with it"),
        RestoreError::InvalidCopy => failure(error, "give --into a name that differs from --bucket"),
        RestoreError::MissingValues(_) => {
            failure(error, "restore an older backup as well: `rondel backup list` shows their names")
        }
        _ => error.into(),
    }
}

pub(super) fn rewind_failure(error: RewindError) -> anyhow::Error {
    let advice = match error {
        RewindError::Restore(error @ RestoreError::NothingSelected { .. }) => {
            let advice =
                "check the spelling, --type and --to. A bucket that was new at that time can only be deleted";
            return failure_of(Kind::NotFound, error, advice);
        }
        RewindError::Restore(error) => return restore_failure(error),
        RewindError::EmptyWindow { .. } => "give --to a time before the mistake, and --until one after it",
        RewindError::PlanExists(_) => "give --plan a new directory",
        RewindError::NotAPlan(_) => "name the directory that `rondel backup rewind` was given as --plan",
        RewindError::OtherCluster(_) => {
            "name the right cluster with --admin. If this one has replaced that cluster, add a backup of it with \
             `rondel backup create`, and make a new plan without --until"
        }
        RewindError::PrefixOfTable => "list the items with --keys-from, in a plan of their own",
        RewindError::Expired | RewindError::Undone => "make a new plan with `rondel backup rewind`",
        RewindError::Unsupported(_) => "upgrade all nodes of the cluster, and run the command again",
        _ => return error.into(),
    };
    failure(error, advice)
}

pub(super) fn remove_failure(error: RemoveError) -> anyhow::Error {
    let advice = match error {
        RemoveError::Directory(error) => return directory_failure(error),
        RemoveError::Pinned(_) => "run `rondel backup unpin` first",
        RemoveError::Needed { .. } => "add --dependents to remove the later backups too",
        RemoveError::LastBackup(_) => "first make another with `rondel backup create --full`",
        _ => "wait until the other `rondel backup` has finished",
    };
    failure(error, advice)
}

fn directory_advice(error: &DirectoryError) -> Option<&'static str> {
    Some(match error {
        _ if error.is_disk_full() => FULL_DISK_ADVICE,
        DirectoryError::NotFound(_) => "name the directory that `rondel backup create` was given",
        DirectoryError::NotEmpty(_) => "choose a directory that is empty or does not exist",
        DirectoryError::Locked(_) => {
            "wait until the other `rondel backup` has finished, or name another directory"
        }
        DirectoryError::LocksUnavailable { .. } => {
            "enable locks on this mount, or name a directory on another file system"
        }
        DirectoryError::Url(_) => "name a local or mounted directory, or s3://BUCKET/PREFIX",
        DirectoryError::Bucket { .. } => {
            "check that the bucket exists, and AWS_ENDPOINT_URL, AWS_REGION, AWS_CA_BUNDLE and the access key"
        }
        DirectoryError::Leased(_) => {
            "wait until the other `rondel backup` has finished; if it was killed, its lock expires in 2 minutes"
        }
        DirectoryError::KeyFile { .. } => {
            "name a file with 64 hexadecimal digits per line, as `rondel backup key generate FILE` writes it"
        }
        DirectoryError::MissingKey { .. } => {
            "name a file that has this key with --key-file or RONDEL_BACKUP_KEY_FILE"
        }
        DirectoryError::NotEncrypted(_) => {
            "keep encrypted backups in a directory of their own, and read plain ones without a key file"
        }
        DirectoryError::NewerFormat { .. } => "use the release that wrote it, or a later one",
        DirectoryError::UnreadableFile { .. } | DirectoryError::CorruptFile(_) => {
            "use another backup: `rondel backup verify` shows which are intact"
        }
        DirectoryError::UnreadableBase { source, .. } => directory_advice(source)?,
        _ => return None,
    })
}

pub(super) fn cluster_failure(error: ClusterError, retry_advice: &str) -> anyhow::Error {
    match error {
        ClusterError::Discovery(error) => match error.downcast::<DiscoveryError>() {
            Ok(error) => error.0,
            Err(other) => anyhow::Error::from_boxed(other),
        },
        ClusterError::Unreachable(errors) => {
            let problems: Vec<_> = errors.into_iter().map(|error| message(&error.into())).collect();
            failure_of(
                Kind::Unavailable,
                format!("no node answers: {}", problems.join("; ")),
                "start one with `rondel start` or `rondel dev`, or name an admin listener with --admin",
            )
        }
        ClusterError::Refused { address, status, body } => {
            cluster::refused(&address, &Answer { status, body })
        }
        ClusterError::EarlierRelease(_) => {
            failure(error, "upgrade all nodes of the cluster, and run the command again")
        }
        ClusterError::InvalidResponse(error) => admin_client::explain(error),
        ClusterError::Transfer(_)
        | ClusterError::IncompleteDownload(_)
        | ClusterError::ScanFailed(_)
        | ClusterError::RowsDeferred(_) => {
            failure_of(Kind::Unavailable, message(&error.into()), retry_advice)
        }
        _ => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::{advice, kind};

    #[test]
    fn backups_of_two_clusters_are_refused_with_the_flag_for_each() {
        let error =
            restore_failure(RestoreError::AmbiguousCluster { newest: "5".into(), previous: "3".into() });
        let advice = advice(&error).unwrap();
        assert!(advice.contains("--at 3") && advice.contains("--at 5"), "{advice}");
    }

    #[test]
    fn a_discovery_failure_keeps_its_advice_and_exit_code() {
        let cause = DiscoveryError(failure_of(Kind::Unavailable, "no node runs", "start one"));
        let error = create_failure(ClusterError::Discovery(cause.into()).into());
        assert_eq!(message(&error), "no node runs");
        assert_eq!((advice(&error), kind(&error)), (Some("start one"), Kind::Unavailable));
    }

    #[test]
    fn a_broken_transfer_exits_as_unavailable() {
        let error = create_failure(ClusterError::IncompleteDownload("a:1".into()).into());
        assert_eq!((&*message(&error), kind(&error)), ("a:1 has not sent all rows", Kind::Unavailable));
    }
}
