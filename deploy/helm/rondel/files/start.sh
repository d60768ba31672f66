host=$(uname -n)
base=${host%-*}

# As PID 1, the shell gets only the signals that it handles.
trap 'exit 0' TERM INT
told=
wait_for() {
  [ "$1" = "$told" ] || echo "waiting for $1" >&2
  told=$1
  sleep 1
}

until record=$(getent hosts "$host-address"); do
  wait_for "the Service $host-address: scale with helm upgrade --set replicas=N, which creates it"
done
# Given the name, the node would first wait for it to resolve to the pod's own address.
set -- $record
export RONDEL_ADVERTISE_HOST="$1"
suffix=${2#"$host-address"}

# A number in this template would restart all pods whenever it changed, so count the pods' Services. The count must reach a
# size Service, since a failed lookup must not shorten the list of peers. A failed upgrade can leave smaller ones behind.
exists() { getent hosts "$1${suffix:+$suffix.}" > /dev/null; }
count_members() {
  export MEMBERS=$((${host##*-} + 1))
  [ "$MEMBERS" -ge "${MEMBERS_MIN:-0}" ] || MEMBERS=$MEMBERS_MIN
  has_size=false
  while :; do
    exists "$base-size-$MEMBERS" && has_size=true
    exists "$base-$MEMBERS-address" || exists "$base-$MEMBERS-address" || break
    MEMBERS=$((MEMBERS + 1))
  done
  $has_size && exists "$host-address"
}
until count_members; do
  wait_for "the Service $base-size-N, which tells the number of pods"
done
export FOUNDERS="$MEMBERS"

case $RONDEL_ADVERTISE_HOST in *:*)
  for name in PB HTTP S3 DYNAMODB ADMIN CLUSTER BULK; do
    listen=$(printenv "RONDEL_LISTEN_$name") || continue
    case $listen in 0.0.0.0:*) export "RONDEL_LISTEN_$name=[::]:${listen##*:}" ;; esac
  done
esac

# A member keeps its zone, so it starts even while the API server is down.
account=/etc/rondel/kubernetes
if [ -z "${OWN_ZONE:-}" ] && [ -n "${MACHINE:-}" ]; then
  until machine=$(printf 'Authorization: Bearer %s' "$(cat $account/token)" | curl --fail --silent --show-error --max-time 5 \
    --header @- --cacert $account/ca.crt "https://kubernetes.default.svc/api/v1/nodes/$MACHINE") || [ -e "$RONDEL_NODE_DIR/decided" ]; do
    wait_for "Kubernetes to tell the zone of $MACHINE"
  done
  OWN_ZONE=$(printf '%s' "$machine" | sed -n 's|.*"topology.kubernetes.io/zone": *"\([^"]*\)".*|\1|p' | head -n 1)
fi
[ -z "${OWN_ZONE:-}" ] || export RONDEL_NODE_ZONE="${RONDEL_NODE_ZONE:-$OWN_ZONE}"

# Clients and other nodes verify the certificate against these names.
names=${RONDEL_TLS_NAMES:-}
for name in "$SERVICE" "$SERVICE-nodes" "$host.$SERVICE-nodes"; do
  names="$name,$name.$NAMESPACE,$name.$NAMESPACE.svc,$name$suffix${names:+,$names}"
done
export RONDEL_TLS_NAMES="$names"
# Clients connect to each pod by a name that its certificate has.
export RONDEL_ADVERTISE_PB="${RONDEL_ADVERTISE_PB:-$host$DOMAIN:8087}"
export RONDEL_ADVERTISE_HTTP="${RONDEL_ADVERTISE_HTTP:-$host$DOMAIN:8098}"
[ -z "${JOIN_CA:-}" ] || export RONDEL_CA="$JOIN_CA"
exec rondel-member
