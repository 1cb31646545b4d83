# The functions with which tests build their machines. They run in namespaces that end with the
# test.

cd /run/work
[ ! -e endpoints ] || export KVCLI_ENDPOINTS=$(cat endpoints)

# machine N ADDRESS: creates the machine mN, with this address on the network of the controller.
machine() {
    ip netns add "m$1"
    ip link add "v$1" master lan up type veth peer eth0 netns "m$1"
    case $2 in
    *:*) ip -n "m$1" address add "$2/64" dev eth0 nodad ;;
    *) ip -n "m$1" address add "$2/24" dev eth0 ;;
    esac
    ip -n "m$1" link set eth0 up
    ip -n "m$1" link set lo up
}

# on N COMMAND: runs a command on the machine mN.
on() {
    local number=$1
    shift
    ip netns exec "m$number" "$@"
}

# node NAME HOST MEMBERS RUN: starts a node in the background, and prints its entry for the cluster
# file. RUN is the command that leads to its machine, and is empty for this one.
node() {
    local start="kvnode run --data-dir $1 --name $1 --cluster $3 --listen-client $2:7117"
    start="$start --insecure --max-log-bytes 16MiB"
    $4 setsid $start < /dev/null >> "$1.log" 2>&1 &
    printf '[[node]]\nname = "%s"\nclient = "%s"\nstart = "%s"\n' "$1" "$2" "$start"
    [ -z "$4" ] || printf 'run = "%s"\n' "$4"
}

# cluster HOST1 HOST2 HOST3 [FIRST]: founds a cluster in this directory, and writes cluster.toml.
# Its nodes run on the machines from number FIRST on, or without that on this machine.
cluster() {
    local members="n1=$1:7217,n2=$2:7217,n3=$3:7217" first=${4:-} number=0 host
    for host in "$1" "$2" "$3"; do
        node "n$((number + 1))" "$host" "$members" "${first:+ip netns exec m$((first + number))}"
        number=$((number + 1))
    done > cluster.toml
    echo "$1,$2,$3" > endpoints
    ${first:+on $first} kvnode found --data-dir n1
    kvcli --endpoints "$(cat endpoints)" wait --all
}

# rules: prints the firewall rules of all machines.
rules() {
    ip -all netns exec sh -c 'iptables -S; ip6tables -S'
    iptables -S
}
