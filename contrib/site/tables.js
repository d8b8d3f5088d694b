// Makes room for prose in tables, and adapts wide tables for phones.
'use strict';
{
  const PROSE_WORDS_MIN = 6;
  // layout.css needs this because CSS cannot select by text length.
  for (const cell of document.querySelectorAll('td')) {
    cell.classList.toggle('prose', cell.textContent.split(' ').length >= PROSE_WORDS_MIN);
  }
  // On a phone, layout.css shows the column heading next to each cell of a wide table.
  for (const table of document.querySelectorAll('table:has(th:nth-child(6))')) {
    table.classList.add('wide');
    const headings = table.querySelectorAll('th');
    for (const cell of table.querySelectorAll('td')) {
      cell.dataset.label = headings[cell.cellIndex].textContent;
    }
  }
  // In a wide table, a name such as `TransferUnknownException` may break between its words.
  for (const code of document.querySelectorAll('table.wide code:not(:has(mark))')) {
    const [first, ...rest] = code.textContent.split(/(?<=[a-z])(?=[A-Z])/);
    code.replaceChildren(first, ...rest.flatMap((word) => [document.createElement('wbr'), word]));
  }
}
