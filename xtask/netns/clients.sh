# Sourced by the checks that use the Python client and boto3. Given $repository, it installs their packages in $environment.
# shellcheck shell=sh disable=SC2154
python=$repository/client/python
environment=$repository/target/python/netns

requirements=$(grep -hE '^(boto3|msgspec)==' "$python/requirements-check.txt" "$python/tests/requirements.txt")
if [ "$requirements" != "$(cat "$environment/requirements.txt" 2>/dev/null)" ]; then
    python3.11 -m venv --clear "$environment"
    # shellcheck disable=SC2086 # One word for each package.
    "$environment/bin/pip" install -q --disable-pip-version-check --no-compile $requirements
    echo "$requirements" >"$environment/requirements.txt"
fi

export PYTHONPATH="$repository/xtask:$python/src" PATH="$PATH:/usr/sbin:/sbin"
