# What the scripts in this directory share: headings with the time since the first script began, and a scratch directory.
export CI_BEGAN=${CI_BEGAN:-$EPOCHSECONDS}

step() { printf '\n== %s (at %d s)\n' "$*" $((EPOCHSECONDS - CI_BEGAN)); }

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
