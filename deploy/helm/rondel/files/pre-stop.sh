# Kubernetes may stop this pod although another one is not ready. Wait for a peer that is receiving its data, but only
# briefly for one that is down, since it may never return. The node keeps serving meanwhile.
unset RONDEL_CA
give_up_at=$(($(date +%s) + $1))
rondel status --health || give_up_at=0
while [ "$(date +%s)" -lt "$give_up_at" ]; do
  answer=$(rondel cluster may-stop --wait --timeout 15s 2>&1)
  case $?:${answer##*is needed} in
    6:*'is down'*) break ;;
    6:*) ;;
    *) break ;;
  esac
done

# Services use a deleted pod for a little longer.
sleep "$2"
