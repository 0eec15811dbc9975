#!/usr/bin/env bash
# Installs the manual for users and operators into a folder. The pages for contributors stay in the
# source tree.
#
# Usage: packaging/manual.sh DIRECTORY
set -euo pipefail
umask 022

root=$(cd "$(dirname "$0")/.." && pwd)
documents=${1:?usage: packaging/manual.sh DIRECTORY}

# Keeps the layout of the checkout, so that a message's "docs/users.md" and the links between pages
# hold.
copy_pages() {
    mkdir -p "$documents/config"
    install -m 644 "$root"/{README.md,CHANGELOG.md,SECURITY.md,LICENSE,config/default.toml} "$documents"
    cp -r --no-preserve=mode "$root/docs" "$documents"
    rm -r "${documents:?}"/docs/{internals,differences}
    cp -r --no-preserve=mode "$root/config/monitoring" "$documents/config"
    ln -s ../default.toml "$documents/config/default.toml"
}

# Turns a page's links to files that are not installed into text that names the file.
unlink_sources() {
    local page=$1 link target source
    { grep -oP '\]\(\K[\w./-]+(#[\w-]*)?(?=\))' "$page" || true; } | sort -u | while read -r link; do
        target=$(dirname "$page")/${link%%#*}
        [ ! -e "$target" ] || continue
        source=$(realpath -ms --relative-to="$documents" "$target")
        sed -zi -E "s|\[([^][]*)\]\(${link//./\\.}\)|\1 (source tree: \`$source\`)|g" "$page"
    done
}

copy_pages
for page in "$documents"/*.md "$documents"/docs/*.md; do
    unlink_sources "$page"
done
