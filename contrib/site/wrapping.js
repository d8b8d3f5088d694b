// Lets a long shell command wrap only at its spaces. A browser would also break a flag after its hyphens.
'use strict';
for (const sample of document.querySelectorAll('pre > code.language-sh')) {
  const walker = document.createTreeWalker(sample, NodeFilter.SHOW_TEXT);
  /** @type {Text[]} */
  const texts = [];
  while (walker.nextNode()) texts.push(/** @type {Text} */ (walker.currentNode));
  for (const text of texts) {
    const parts = text.data.split(/( +)/);
    text.replaceWith(...parts.map((part) => (part.startsWith(' ') ? Object.assign(document.createElement('span'), { className: 'gap', textContent: part }) : part)));
  }
}
