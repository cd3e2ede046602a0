# Shared by the scripts in this directory: headings that show the elapsed time, and a scratch directory.
export CI_BEGAN=${CI_BEGAN:-$EPOCHSECONDS}

step() { printf '\n== %s (at %d s)\n' "$*" $((EPOCHSECONDS - CI_BEGAN)); }

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
