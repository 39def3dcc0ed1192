# shellcheck shell=bash
# Prerequisites of CI steps. System packages are installed only with CI=true. Other tools go into a
# per-user cache.

tools=${TICKETING_CI_TOOLS:-${XDG_CACHE_HOME:-$HOME/.cache}/ticketing-ci}
mkdir -p "$tools"
# shellcheck disable=SC2034 # Used by the scripts that source this file.
last_release=$(.ci/baseline/last-release)

# need_debian CHECK PACKAGE...: installs the packages unless the shell command CHECK succeeds.
need_debian() {
    local check=$1 sudo=()
    shift
    ! PATH=$PATH:/usr/sbin bash -c "$check" >/dev/null 2>&1 || return 0
    [ "${CI-}" = true ] || missing "the Debian packages: $*"
    [ "$(id -u)" = 0 ] || sudo=(sudo --non-interactive)
    flock --close "$tools/apt.lock" "${sudo[@]}" apt-get -qq update
    flock --close "$tools/apt.lock" "${sudo[@]}" env DEBIAN_FRONTEND=noninteractive \
        apt-get -qq install --yes --no-install-recommends "$@" >/dev/null
}

# Runs a command that overlays the root file system, while no other step installs packages.
without_apt() {
    flock --close "$tools/apt.lock" "$@"
}

# use_tool INSTALLER ARGUMENT...: runs `INSTALLER DIRECTORY ARGUMENT...` once, and adds DIRECTORY/bin to PATH.
use_tool() {
    local directory lock
    directory=$tools/${2%%[=@]*}-$(cksum <<<"$*" | cut -d ' ' -f 1)
    exec {lock}>"$directory.lock"
    flock "$lock"
    if [ ! -e "$directory/installed" ]; then
        rm -rf "$directory"
        "$1" "$directory" "${@:2}"
        touch "$directory/installed"
    fi
    exec {lock}>&-
    PATH=$directory/bin:$PATH
}

from_pypi() {
    need_python
    python3 -m venv "$1"
    "$1/bin/pip" install --quiet --disable-pip-version-check "${@:2}"
}

from_conda() {
    command -v micromamba >/dev/null || missing "micromamba, to install ${*:2} from conda-forge"
    # `--quiet` would also hide the cause of a failed download.
    local output
    output=$(micromamba create --yes --prefix "$1" --channel conda-forge "${@:2}" 2>&1) ||
        fail "micromamba could not install ${*:2}: $output"
}

from_crates_io() {
    # Some tools optimize their dependencies even in a debug build, which takes longer than CI ever runs them.
    CARGO_PROFILE_DEV_DEBUG=false cargo install --locked --debug --config 'profile.dev.package."*".opt-level=0' \
        --root "$1" --target-dir "$1/build" "${@:2}"
    rm -r "$1/build"
}

# use_tool from_cargo_command NAME COMMAND: runs a `cargo install` command of the manual, unchanged.
from_cargo_command() {
    env --unset CARGO_TARGET_DIR CARGO_INSTALL_ROOT="$1" bash -c "$3"
}

# Unpacks a package of this Debian release, even if another source's package of that name is installed.
from_debian() {
    mkdir "$1"
    # shellcheck disable=SC1091 # A system file.
    (cd "$1" && apt-get -qq download "$2/$(. /etc/os-release && echo "$VERSION_CODENAME")" && dpkg -x ./*.deb .)
}

# Unpacks a source package of this Debian release into `source`, without changing the system's list of sources.
from_debian_source() {
    local apt=(apt-get -qq -o "Dir::Etc::SourceList=$1/sources.list" -o Dir::Etc::SourceParts=-
        -o "Dir::State::Lists=$1/lists" -o "Dir::Cache=$1")
    mkdir -p "$1/lists/partial"
    # shellcheck disable=SC1091 # A system file.
    echo "deb-src http://deb.debian.org/debian $(. /etc/os-release && echo "$VERSION_CODENAME") main" >"$1/sources.list"
    "${apt[@]}" update
    (cd "$1" && "${apt[@]}" source --download-only "$2" && dpkg-source --extract ./*.dsc source >/dev/null)
}

# Unpacks the arm64 kernel and BusyBox of this Debian release, without adding that architecture to the system.
from_debian_arm64() {
    local apt=(-qq -o APT::Architecture=arm64 -o APT::Architectures=arm64 -o "Dir::State::Lists=$1/lists" -o "Dir::Cache=$1")
    local kernel package
    mkdir -p "$1/lists/partial"
    apt-get "${apt[@]}" update
    kernel=$(apt-cache "${apt[@]}" depends linux-image-arm64 | sed -n 's/^ *Depends: \(linux-image-.*\)/\1/p')
    (cd "$1" && apt-get "${apt[@]}" download "$kernel" busybox-static)
    for package in "$1"/*.deb; do
        dpkg -x "$package" "$1"
    done
}

# need_rustup target|component NAME...: adds them to the project's toolchain. Not every machine can download them, so
# the step is skipped otherwise, even with CI=true.
need_rustup() {
    rustup "$1" add "${@:2}" || skip "rustup cannot install ${*:2}"
}

need_python() {
    need_debian 'python3 -c "import ensurepip"' python3 python3-venv
}

need_cargo_deny() {
    use_tool from_crates_io cargo-deny@0.22.3
}

need_cargo_fuzz() {
    need_debian 'c++ --version' g++
    local command
    command=$(grep '^cargo install .*cargo-fuzz' docs/fuzzing.md) || fail "docs/fuzzing.md does not install cargo-fuzz"
    use_tool from_cargo_command cargo-fuzz "$command"
}

need_go() {
    use_tool from_conda go-nocgo=1.26.3 golangci-lint=2.12.2
}

# Provides the toolchains of clients/. Maven runs offline on Debian's artifacts, and npm installs nothing.
need_client_toolchains() {
    local packages=(default-jdk-headless maven checkstyle junit5 libgoogle-gson-java libsurefire-java
        libmaven-{compiler,install,jar,resources}-plugin-java)
    need_debian "which cc javac mvn openssl && dpkg -s ${packages[*]:2}" gcc libc6-dev openssl "${packages[@]}"
    need_go
    use_tool from_conda typescript=5.9.3 biome=2.4.10 nodejs=20
    # conda's own `tsc` works only in an activated environment.
    PATH=${PATH%%/bin:*}/lib/node_modules/typescript/bin:$PATH
    # Debian's nodejs package includes @types/node.
    use_tool from_debian nodejs
    if [ ! -e clients/node/node_modules/@types ]; then
        mkdir -p clients/node/node_modules
        ln -sfn "${PATH%%/bin:*}/usr/share/nodejs/@types" clients/node/node_modules/@types
    fi
    local repository
    repository=$(mktemp -d -p "${scratch:?}")
    cp --recursive --symbolic-link /usr/share/maven-repo/* "$repository"
    export MAVEN_OPTS="-Dmaven.repo.local=$repository -Ddebian=true -XX:TieredStopAtLevel=1"
}

# These two follow need_client_toolchains, which provides the oldest supported Java and the newest Go.
use_oldest_runtimes() {
    use_tool from_conda go-nocgo=1.23.0
    use_tool from_conda nodejs=20.5.1
}

use_newest_runtimes() {
    use_tool from_conda openjdk=25
    use_tool from_conda nodejs=26
}

# The Node library also runs on Bun and Deno.
need_node_runtimes() {
    use_tool from_conda bun=1.3.11
    use_tool from_pypi deno==2.9.10
}

# Zig is the C compiler and the linker for other targets.
need_zigbuild() {
    use_tool from_pypi cargo-zigbuild==0.25.1 ziglang==0.17.1
}

# build_static TARGET: runs the manual's command for a static `ticketing-mio`, and sets `static` to the file.
build_static() {
    need_zigbuild
    local command
    read -ra command < <(grep '^cargo zigbuild ' docs/minimal-hosts.md)
    if ! rustup target add "$1"; then
        echo "building the standard library for $1 from its source"
        need_rustup component rust-src
        command=(RUSTC_BOOTSTRAP=1 "${command[@]}" '-Zbuild-std=std,panic_abort')
    fi
    # RUSTFLAGS would replace the flags in the command's configuration file.
    env --unset RUSTFLAGS "${command[@]/x86_64-unknown-linux-musl/$1}" --locked
    # shellcheck disable=SC2034 # Used by the scripts that source this file.
    static=$CARGO_TARGET_DIR/$1/minimal/ticketing-mio
}

need_namespaces() {
    unshare --mount --net --pid --fork --mount-proc true || missing "root, to create namespaces"
    need_debian 'ip -V' iproute2
}

need_memory_cgroups() {
    [ -w /sys/fs/cgroup/memory ] || [ -w /sys/fs/cgroup/cgroup.procs ] || missing "root, to create memory cgroups"
}

need_docker() {
    need_namespaces
    docker info >/dev/null 2>&1 || missing "a running Docker daemon"
    need_debian 'iptables --version' iptables
}

# Compose 5.1.0 cannot start a service with two networks on Debian 12's Docker.
need_compose() {
    use_tool from_conda docker-compose=5.5.1
}

need_history() {
    .ci/baseline/commit-of >/dev/null || missing "the full git history (git fetch --unshallow)"
}

# use_tool from_release VERSION [PROFILE]: builds the `ticketing` and `ticketing-mio` binaries of a release.
from_release() {
    need_history
    git clone --quiet --no-checkout . "$1/source"
    git -C "$1/source" checkout --quiet "$(.ci/baseline/commit-of "$2")"
    local package
    for package in ticketing-cli ticketing-mio; do
        CARGO_PROFILE_DEV_DEBUG=false cargo install --locked --profile "${3:-dev}" --root "$1" \
            --target-dir "$1/source/target" --path "$1/source/$package"
    done
    rm -rf "$1/source"
}
