# Installs what the tests need, and exports the variables that tell them where it is. System packages are installed only
# as root on Debian. Everything else goes to `target`, and needs micromamba.

# Installs the Debian package of each COMMAND=PACKAGE whose command is missing.
install_missing() {
    [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null || return 0
    local pair missing=()
    for pair in "$@"; do
        command -v "${pair%=*}" >/dev/null || [ -e "${pair%=*}" ] || missing+=("${pair#*=}")
    done
    [ "${#missing[@]}" -gt 0 ] || return 0
    apt-get update -q >/dev/null
    DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends "${missing[@]}" >/dev/null
    # The tests start these servers themselves, so turn off the services that Debian starts.
    for pair in "${missing[@]}"; do
        case $pair in haproxy | prometheus*)
            invoke-rc.d --quiet "$pair" stop
            update-rc.d "$pair" disable
            ;;
        esac
    done
}

install_compiler() { install_missing cc=gcc /usr/include/stdio.h=libc6-dev; }

install_tools() {
    node -e 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)' || {
        echo "the tests need Node.js 26" >&2
        return 1
    }
    install_missing g++=g++ /usr/include/thrift=libthrift-dev /usr/include/boost=libboost-dev ip=iproute2 \
        openssl=openssl curl=curl pgrep=procps strace=strace faketime=faketime nft=nftables etcd=etcd-server \
        redis-server=redis-server redis-cli=redis-tools memcached=memcached xz=xz-utils mkfs.ext4=e2fsprogs \
        systemd-analyze=systemd javac=default-jdk-headless chromium=chromium ruby=ruby \
        /usr/share/doc/ruby-redis=ruby-redis haproxy=haproxy prometheus=prometheus \
        prometheus-redis-exporter=prometheus-redis-exporter

    # Debian's Python is too old for Django, its Redis lacks commands of Valkey 9, and its Thrift compiler is 0.17.
    local tools=$PWD/target/tools
    if ! [ -e "$tools/path/uv" ]; then
        rm -rf "$tools"
        micromamba create --quiet -y -p "$tools" -c conda-forge python=3.14 uv valkey-server=9 thrift-compiler=0.22
        # The environment's other programs, such as openssl, must not hide the system's.
        mkdir "$tools/path"
        ln -s ../bin/thrift ../bin/uv "$tools/path"
    fi
    export PATH=$tools/path:$PATH
    export THRIFTY_PYTHON=$tools/bin/python THRIFTY_REDIS_SERVER=$tools/bin/valkey-server
    uv pip install --quiet --python "$THRIFTY_PYTHON" -r tests/redis/requirements.txt \
        --overrides tests/redis/requirements.txt
    # Each test would otherwise compile the libraries that it imports again.
    unset PYTHONDONTWRITEBYTECODE

    export THRIFTY_NODE=$PWD/target/node THRIFTY_RELEASED=$PWD/target/released
    mkdir -p "$THRIFTY_NODE"
    cp tests/redis/package.json "$THRIFTY_NODE"
    npm install --prefix "$THRIFTY_NODE" --loglevel error --legacy-peer-deps --engine-strict --no-package-lock \
        --no-audit --no-fund --ignore-scripts
}
