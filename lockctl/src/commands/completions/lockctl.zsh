#compdef lockctl
# Completion of lockctl for zsh.

_lockctl() {
    # Behind the '--' of 'run', the command completes itself.
    local separator=${words[(i)--]}
    if (( separator < CURRENT )) && [[ -n ${words[2,separator-1][(r)run]} ]]; then
        shift $separator words
        (( CURRENT -= separator ))
        _normal
        return
    fi

    local line value help
    local -a values shown
    for line in "${(@f)$(${(Q)words[1]} __complete -- "${(@Q)words[1,CURRENT]}" 2> /dev/null)}"; do
        value=${line%%$'\t'*}
        help=${line#*$'\t'}
        [[ -n $value ]] || continue
        values+=("$value")
        shown+=("$value${help:+  -- $help}")
    done
    (( $#values )) && compadd -l -d shown -a values
}

if [[ ${funcstack[1]} == _lockctl ]]; then
    _lockctl "$@"
else
    compdef _lockctl lockctl
fi
