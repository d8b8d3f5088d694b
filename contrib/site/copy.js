// Makes the copy button of a terminal session copy only its commands, without prompts and output.
'use strict';
{
  /** The line after a prompt, including its backslash continuation lines. */
  const COMMAND = /(?<=^\$ )(.*\\\n)*.*/gm;
  /** mdBook's function that returns a sample's text. */
  const wholeText = window.playground_text;

  /** @type {(sample: HTMLElement, hidden?: boolean) => string} */
  window.playground_text = (sample, hidden) => {
    const text = wholeText(sample, hidden);
    return text.match(COMMAND)?.join('\n') ?? text;
  };
}
