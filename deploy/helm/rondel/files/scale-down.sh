# Finds the pods that this upgrade removes, and moves their data to the others.
trap 'exit 1' TERM INT
until record=$(getent hosts kubernetes.default); do
  echo "waiting for DNS, to learn which pods exist" >&2
  sleep 1
done
set -- $record
suffix=.$NAMESPACE${2#kubernetes.default}.

# One lost answer must not pass for a missing pod.
exists() {
  for _ in 1 2 3; do
    getent hosts "$1$suffix" > /dev/null && return
    sleep 1
  done
  return 1
}

number=$REPLICAS
set --
while exists "$SERVICE-$number-address"; do
  # This check needs no login, so an operator can also decommission the pods by hand.
  case $(env -u RONDEL_CA rondel status --health --admin "$SERVICE-$number$DOMAIN:8093" 2>&1) in
    *'has left its cluster'*) ;;
    *) set -- "$@" "$SERVICE-$number" ;;
  esac
  number=$((number + 1))
done

[ $# -gt 0 ] || exit 0
rondel cluster decommission --ignore-missing "$@" &
wait $!
