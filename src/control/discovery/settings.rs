//! `[[discover]]`: the sources of a peer.

#[cfg(feature = "docker")]
use super::docker::DockerSource;
use evenkeel_core::model::{PeerId, PoolName};
use evenkeel_core::settings::{OneOf, SectionReader, SettingType, inline, is_one_of, section};
use evenkeel_core::sys::command::Commands;

use super::exec::ExecSource;
use super::handle::DiscoveryHandle;
use super::instance::Source;

const FROM: OneOf = OneOf(if cfg!(feature = "docker") {
    &["docker", "exec"]
} else {
    &["exec"]
});

/// A source in the settings of a peer.
#[derive(Clone, Debug, PartialEq)]
pub enum SourceSettings {
    /// The containers of a Docker engine.
    #[cfg(feature = "docker")]
    Docker(DockerSource),
    /// The output of a command.
    Exec(ExecSource),
}

section! {
    /// The keys of `[[discover]]`.
    struct DiscoverKeys {
        /// `docker`: containers with the label `evenkeel.host` or `evenkeel.pool`, also of Podman. `exec`: the nodes or
        /// servers that a command prints.
        from: &'static str = FROM.required(FROM.0[0]),
        docker: Option<SourceSettings> =
            inline(read_docker).only_with("from = \"docker\"", is_one_of(from, &["docker"])),
        exec: ExecSource = inline(ExecSource::read).only_with("from = \"exec\"", is_one_of(from, &["exec"])),
    }
}

impl SourceSettings {
    /// Maximum number of sources.
    pub const COUNT_MAX: usize = evenkeel_core::model::bounds::SOURCES_MAX;

    /// Reads a `[[discover]]`.
    pub fn read(s: &mut SectionReader<'_>) -> Option<Self> {
        let DiscoverKeys { from, docker, exec } = DiscoverKeys::read(s)?;
        let source = if from == "exec" { Self::Exec(exec) } else { docker? };
        match &source {
            #[cfg(feature = "docker")]
            Self::Docker(docker) => docker.check(s),
            Self::Exec(exec) => exec.check(s),
        }
        Some(source)
    }

    /// Returns the pools of the catalog to which the source may add nodes.
    pub fn pools(&self) -> &[PoolName] {
        match self {
            #[cfg(feature = "docker")]
            Self::Docker(docker) => &docker.pools,
            Self::Exec(exec) => exec.pool.as_slice(),
        }
    }

    /// Returns the identity of the source at a peer.
    pub fn source(&self, #[cfg_attr(not(feature = "docker"), expect(unused))] peer: &PeerId) -> Source {
        match self {
            #[cfg(feature = "docker")]
            Self::Docker(docker) => Source::Docker(peer.clone(), docker.engine.to_string()),
            Self::Exec(exec) => Source::Exec(exec.command.clone()),
        }
    }

    /// Publishes the listings of the source while the future is polled.
    pub(super) async fn run(self, handle: DiscoveryHandle, commands: Commands) {
        let source = self.source(&handle.own.peer);
        match self {
            #[cfg(feature = "docker")]
            Self::Docker(docker) => docker.run(source, handle).await,
            Self::Exec(exec) => exec.run(source, handle, commands).await,
        }
    }
}

#[cfg(feature = "docker")]
fn read_docker(s: &mut SectionReader<'_>) -> Option<Option<SourceSettings>> {
    DockerSource::read(s).map(|docker| Some(SourceSettings::Docker(docker)))
}

#[cfg(not(feature = "docker"))]
fn read_docker(_: &mut SectionReader<'_>) -> Option<Option<SourceSettings>> {
    Some(None)
}
