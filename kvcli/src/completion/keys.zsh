# Prints the names that fit at the cursor. Call it in a subshell, because it exports the variables
# in the line, which kvcli expands.
_kvcli_names() {
    local rest=$words program=${(Q)words[1]}
    while [[ $rest =~ '[$][{]?([A-Za-z_][A-Za-z0-9_]*)(.*)' ]]; do
        (( ${+parameters[$match[1]]} )) && export $match[1]
        rest=$match[2]
    done
    [[ $program == \~/* ]] && program=$HOME${program:1}
    command $program --complete-key zsh "${words[1,CURRENT-1]} $QIPREFIX$IPREFIX$PREFIX" \
        "$compstate[quote] ${words[CURRENT+1,-1]}"
}

# Completes a key of the cluster, and fails if no key is expected at the cursor. kvcli answers
# within about a second.
_kvcli_dynamic() {
    local found expl
    local -a names
    found=$(_kvcli_names < /dev/null 2> /dev/null) || return
    names=(${(0)found})
    # Within quotes, zsh would write some bytes as escapes that mean something else there.
    [[ -n $compstate[quote] ]] && names=(${names:#*[^[:print:]]*})
    (( ${words[(I)--]} )) || compset -P 1 '--*='
    _description keys expl key
    compadd "$expl[@]" -S '' -- ${(M)names:#*/} # the word goes on after a directory
    compadd "$expl[@]" -- ${names:#*/}
    return 0
}
