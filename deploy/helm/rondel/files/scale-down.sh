# Finds the pods that this upgrade removes, and moves their data to the others.
trap 'exit 1' TERM INT
until record=$(getent hosts kubernetes.default); do
  echo "waiting for DNS, to learn which pods exist" >&2
  sleep 1
done
set -- $record
suffix=.$NAMESPACE${2#kubernetes.default}.

# A name is missing only if three lookups say so while DNS answers for another name.
exists() {
  misses=0
  until getent hosts "$1$suffix" > /dev/null; do
    if getent hosts kubernetes.default > /dev/null; then misses=$((misses + 1)); else misses=0; fi
    [ $misses -lt 3 ] || return 1
    sleep 1
  done
}

# This needs no login, so an operator can also decommission the pods by hand.
health() { env -u RONDEL_CA rondel status --health --admin "$SERVICE-$1$DOMAIN:8093" 2>&1 || true; }

number=$REPLICAS
have_left=true
set --
while exists "$SERVICE-$number-address"; do
  case $(health "$number") in *'has left its cluster'*) ;; *) have_left=false ;; esac
  set -- "$@" "$SERVICE-$number"
  number=$((number + 1))
done
! $have_left || exit 0

case $(health 0) in *'may have a cluster, but does not answer'*)
  echo "error: the running pods are empty, and the others may hold the data. If the cluster has never formed, uninstall" \
    "the release, and install it with fewer replicas" >&2
  exit 1
esac

rondel cluster decommission --ignore-missing "$@" &
wait $!
