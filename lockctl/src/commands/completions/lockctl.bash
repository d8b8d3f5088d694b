# Completion of lockctl for bash.

_lockctl() {
    local i words word typed candidate
    # Behind the '--' of 'run', the command completes itself.
    for ((i = 2; i < COMP_CWORD; i++)); do
        if [[ ${COMP_WORDS[i]} == -- && " ${COMP_WORDS[*]:1:i} " == *' run '* ]]; then
            if declare -F _comp_command_offset > /dev/null; then
                _comp_command_offset $((i + 1))
            elif declare -F _command_offset > /dev/null; then
                _command_offset $((i + 1))
            elif ((COMP_CWORD == i + 1)); then
                while IFS= read -r candidate; do
                    COMPREPLY+=("$candidate")
                done < <(compgen -c -- "${COMP_WORDS[COMP_CWORD]}" | sort -u)
            fi
            return
        fi
    done

    # bash splits words at ':' and '=', which addresses and lock names contain.
    if [[ -n ${COMP_LINE-} ]]; then
        read -ra words <<< "${COMP_LINE:0:COMP_POINT}"
        [[ ${COMP_LINE:0:COMP_POINT} == *[[:space:]] ]] && words+=('')
    else
        words=("${COMP_WORDS[@]:0:COMP_CWORD+1}")
    fi
    word=${words[${#words[@]} - 1]}
    typed=${word%"${word##*[:=]}"}
    while IFS=$'\t' read -r candidate _; do
        printf -v candidate %q "${candidate#"$typed"}"
        COMPREPLY+=("$candidate")
    done < <("${COMP_WORDS[0]/#\~/$HOME}" __complete -- "${words[@]}" 2> /dev/null)
    if [[ ${#COMPREPLY[@]} -eq 1 && ${COMPREPLY[0]} == */ ]]; then
        compopt -o nospace 2> /dev/null
    fi
}

complete -o bashdefault -o default -F _lockctl lockctl
