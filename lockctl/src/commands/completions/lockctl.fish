# Completion of lockctl for fish.

function __lockctl_complete
    set -l words (commandline --current-process --tokenize --cut-at-cursor)
    set -l word (commandline --current-token)
    set -l separator (contains --index -- -- $words)
    if test -n "$separator"; and contains run $words
        # Behind the '--' of 'run', the command completes itself.
        set -l command $words
        set --erase command[1..$separator]
        complete --do-complete (string join ' ' -- (string escape -- $command) "$word")
    else
        $words[1] __complete -- $words "$word" 2>/dev/null
    end
end

complete --command lockctl --no-files --arguments '(__lockctl_complete)'
