# shellcheck shell=bash
# Completes a key of the cluster, and fails if no key is expected at the cursor. kvcli quotes the
# completions, and answers within about a second.
_kvcli_dynamic() {
    local found
    found=$(
        # kvcli expands the variables in the line, so it must see them.
        rest=${COMP_LINE-}
        while [[ $rest =~ \$\{?([A-Za-z_][A-Za-z0-9_]*)(.*) ]]; do
            export "${BASH_REMATCH[1]?}"
            rest=${BASH_REMATCH[2]}
        done
        program=$1
        [[ $program == \~/* ]] && program=$HOME${program:1}
        command "$program" --complete-key bash \
            "${COMP_LINE:0:COMP_POINT}" "${COMP_LINE:COMP_POINT}" "$2" < /dev/null 2> /dev/null
    ) || return
    COMPREPLY=()
    compopt +o default +o bashdefault # the names of files would be wrong here
    [[ -n $found ]] || return 0
    mapfile -t COMPREPLY <<< "$found"
    case $found in
        */ | */\' | */\") compopt -o nospace ;; # the word goes on after a directory
    esac
}
