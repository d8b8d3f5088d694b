// The page asks the service for the state of the cluster and for the locks that are in view.
// All text from the cluster is set with textContent, so it stays text.

const UPDATE_MS = 1000;
const TIMEOUT_MS = 10_000;
/** Locks that are loaded when the end of the list comes into view. */
const PAGE = 1000;
/** Rows that are drawn above and below the visible ones. */
const MARGIN = 8;
/** Seconds that a chart shows. */
const CHART = 120;
const EVENTS_MAX = 8;
const TOKEN = 'plumeria-token';

const $ = (id) => document.getElementById(id);

function element(tag, properties = {}, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children);
  return made;
}

/** Changes the document only if the text is another one. */
function write(target, text) {
  if (target.textContent !== text) target.textContent = text;
}

class Failure extends Error {
  constructor(status, reason) {
    super(reason);
    this.status = status;
  }
}

async function ask(path, options = {}) {
  const token = sessionStorage.getItem(TOKEN);
  const headers = { ...(token && { Authorization: `Bearer ${token}` }), ...options.headers };
  const response = await fetch(path, { ...options, headers, signal: AbortSignal.timeout(TIMEOUT_MS) });
  const answer = await response.json();
  if (response.status === 401 && !options.headers) $('sign-in').open || $('sign-in').showModal();
  if (!response.ok) throw new Failure(response.status, answer.error);
  return answer;
}

/** "340 ms", "12 s", "7m 5s", "3h 20m", "2d 4h". */
function age(ms) {
  const s = Math.floor(ms / 1000);
  if (s < 1) return 'now';
  if (s < 60) return `${s} s`;
  if (s < 3600) return `${Math.floor(s / 60)}m ${s % 60}s`;
  if (s < 86_400) return `${Math.floor(s / 3600)}h ${Math.floor((s % 3600) / 60)}m`;
  return `${Math.floor(s / 86_400)}d ${Math.floor((s % 86_400) / 3600)}h`;
}

const number = (value) => (value === null || value === undefined ? '–' : value.toLocaleString('en'));
const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? '' : 's'}`;

// The state of the cluster.

const history = { grants: [], ops: [] };
let before = null;

const HEALTH = {
  primary: ['good', 'Primary'],
  backup: ['good', 'Backup'],
  witness: ['good', 'Witness'],
  syncing: ['warn', 'Copying'],
  learner: ['warn', 'Learning'],
  leaving: ['warn', 'Leaving'],
  unlisted: ['warn', 'Not a member'],
  unreachable: ['bad', 'No answer'],
};

function setHealth(kind, text) {
  $('health').className = `pill ${kind}`;
  write($('health'), text);
}

function showNotices(lines, kind) {
  const text = lines.join('\n');
  if ($('notices').dataset.text === text) return;
  $('notices').dataset.text = text;
  $('notices').replaceChildren(...lines.map((line) => element('p', { className: `notice ${kind}` }, line)));
}

function showMember(member) {
  const [kind, role] = HEALTH[member.role] ?? ['warn', member.role];
  const behind = member.lag_ops > 0 ? `${count(member.lag_ops, 'operation')} behind` : 'up to date';
  const state = member.role === 'unreachable' ? 'no answer' : member.lag_ops === null ? 'no copy of the state' : behind;
  return element('li', { className: 'card' },
    element('h3', {}, `Member ${member.id ?? '?'}`, element('span', { className: `pill ${kind}` }, role)),
    element('p', { className: 'line' }, element('span', { className: 'quiet' }, member.address), element('span', {}, state)),
    element('p', { className: 'quiet detail' }, member.durability ?? ''));
}

function showFigures(status) {
  const figures = [['Locks', status.locks], ['Waiting', status.waiters], ['Clients', status.sessions]];
  $('figures').replaceChildren(...figures.map(([title, value]) =>
    element('div', {}, element('dt', {}, title), element('dd', {}, number(value)))));
}

function draw(id, value) {
  const values = history[id];
  values.push(value);
  values.splice(0, values.length - CHART);
  write($(`${id}-now`), number(value));
  const top = Math.max(10, ...values);
  const points = values.map((each, index) => `${CHART - values.length + index + 1},${50 - ((each ?? 0) / top) * 46}`);
  const chart = $(id);
  chart.setAttribute('viewBox', `0 0 ${CHART} 50`);
  chart.setAttribute('preserveAspectRatio', 'none');
  const path = (kind, d) => {
    const made = document.createElementNS('http://www.w3.org/2000/svg', 'path');
    made.setAttribute('class', kind);
    made.setAttribute('d', d);
    return made;
  };
  const line = `M${points.join('L')}`;
  chart.replaceChildren(path('area', `${line}V50H${CHART - values.length + 1}Z`), path('line', line));
}

function report(text) {
  const at = new Date();
  const time = element('time', { dateTime: at.toISOString() }, at.toLocaleTimeString('en-GB'));
  $('events').prepend(element('li', {}, time, text));
  while ($('events').children.length > EVENTS_MAX) $('events').lastElementChild.remove();
}

function reportChanges(status) {
  if (before === null) return;
  if (status.primary !== before.primary && status.primary !== null) {
    report(`Member ${status.primary} became primary (view ${status.view})`);
  }
  for (const member of status.members) {
    const old = before.members.find((other) => other.id === member.id);
    const [was, is] = [old?.role === 'unreachable', member.role === 'unreachable'];
    if (old && was !== is) report(`Member ${member.id} ${is ? 'does not answer' : 'answers again'}`);
  }
  if (status.serving !== before.serving) report(status.serving ? 'The cluster serves' : 'The cluster does not serve');
}

async function updateStatus() {
  try {
    const status = await ask('v1/status');
    const isWhole = status.members.every((member) => member.in_sync || member.role === 'witness');
    setHealth(...(!status.serving ? ['bad', 'Not serving'] : !isWhole ? ['warn', 'Some members are missing']
      : status.summary.length > 1 || status.warnings.length > 0 ? ['warn', 'Needs attention'] : ['good', 'Healthy']));
    showNotices([...(status.serving ? status.summary.slice(1) : status.summary), ...status.warnings], status.serving ? '' : 'bad');
    write($('view'), status.view === null ? '' : `View ${status.view}`);
    $('members').replaceChildren(...status.members.map(showMember));
    showFigures(status);
    draw('grants', status.grants_per_second);
    draw('ops', status.ops_per_second);
    reportChanges(status);
    before = status;
  } catch (error) {
    if (error.status === 401) return setHealth('warn', 'Token needed');
    setHealth('bad', error.status ? 'Refused' : 'Disconnected');
    const reason = error.status ? `The service refuses to answer: ${error.message}.` : 'The service does not answer.';
    showNotices([`${reason} This page shows the last known state and tries again.`], 'bad');
    $('members').classList.add('stale');
    return;
  }
  $('members').classList.remove('stale');
}

// The list of locks. Only the rows in view are in the document.

let locks = [];
let hasMore = true;
let prefix = '';
let isLoading = false;
/** Answers to earlier searches are ignored. */
let search = 0;

const rowHeight = () => Number.parseFloat(getComputedStyle(document.documentElement).getPropertyValue('--row'));

/** Whether `name` comes after `other` in the order of the cluster. */
function isAfter(name, other) {
  for (let place = 0; ; place += 1) {
    const [one, two] = [name.codePointAt(place), other.codePointAt(place)];
    if (one !== two || one === undefined) return one !== undefined && (two === undefined || one > two);
  }
}

function list(after, limit) {
  const query = new URLSearchParams({ prefix, limit });
  if (after !== undefined) query.set('after', after);
  return ask(`v1/locks?${query}`);
}

function holder(lock) {
  const [first] = lock.holders;
  if (!first) return 'none';
  const others = lock.holders.length > 1 ? ` +${lock.holders.length - 1} more` : '';
  return `${first.client} on ${first.host}${others}`;
}

function state(lock) {
  const [first] = lock.holders;
  if (!first) return lock.waiters.length > 0 ? 'Changes hands' : 'Free';
  const mode = first.mode === 'shared' ? ', shared' : '';
  return { in_use: 'In use', cached: 'Cached', unknown: 'Held' }[first.use] + mode;
}

const value = (lock) => lock.holders.find((it) => it.value !== null)?.value ?? '';

const held = (lock) => (lock.holders.length === 0 ? '–' : age(lock.holders[0].since_ms + performance.now() - lock.at));

function row() {
  const name = element('button', { type: 'button', className: 'name' });
  const made = element('tr', {},
    element('td', {}, name, element('span', { className: 'below' })),
    element('td', { className: 'wide' }), element('td', { className: 'wide' }), element('td', { className: 'wide' }),
    element('td', { className: 'number' }), element('td', { className: 'number' }));
  name.addEventListener('click', () => openDetails(name.textContent));
  return made;
}

function fill(target, lock, index) {
  const [name, owner, text, use, time, waiting] = target.cells;
  target.ariaRowIndex = index + 2;
  write(name.firstChild, lock.name);
  write(name.lastChild, `${state(lock)} · ${holder(lock)}`);
  write(owner, holder(lock));
  write(text, value(lock));
  write(use, state(lock));
  write(time, held(lock));
  write(waiting, lock.waiters.length === 0 ? '' : number(lock.waiters.length));
}

function visible() {
  const height = rowHeight();
  const first = Math.max(0, Math.floor($('window').scrollTop / height) - MARGIN);
  return [first, Math.min(locks.length, first + Math.ceil($('window').clientHeight / height) + 2 * MARGIN)];
}

function render() {
  const [first, end] = visible();
  const rows = $('rows');
  while (rows.children.length < end - first) rows.append(row());
  while (rows.children.length > end - first) rows.lastElementChild.remove();
  for (let index = first; index < end; index += 1) fill(rows.children[index - first], locks[index], index);
  $('above').firstChild.firstChild.style.height = `${first * rowHeight()}px`;
  $('below').firstChild.firstChild.style.height = `${(locks.length - end) * rowHeight()}px`;
  $('locks').ariaRowCount = hasMore ? -1 : locks.length + 1;
  $('locks').hidden = locks.length === 0;
  $('empty').hidden = locks.length > 0;
  if (locks.length > 0) write($('count'), `${count(locks.length, 'lock')}${hasMore ? ' loaded, scroll for more' : ''}`);
}

function showEmpty(text, command) {
  const content = command ? [text, element('br'), element('code', {}, command)] : [text];
  if ($('empty').dataset.text !== text) $('empty').replaceChildren(...content);
  $('empty').dataset.text = text;
  write($('count'), '');
}

/** Replaces the rows from `first` on with those of an answer. */
function take(first, answer) {
  const last = answer.locks.at(-1)?.name;
  let next = first;
  while (next < locks.length && (!answer.more || !isAfter(locks[next].name, last))) next += 1;
  const at = performance.now();
  locks.splice(first, next - first, ...answer.locks.map((lock) => ({ ...lock, at })));
  hasMore = first + answer.locks.length >= locks.length ? answer.more : hasMore;
  if (locks.length === 0 && prefix !== '') showEmpty(`No held lock starts with “${prefix}”.`);
  else if (locks.length === 0) showEmpty('No program holds a lock. Try one:', 'lockctl run demo -- sleep 60');
}

/** Asks for the rows in view again, or for more rows if the end is in view. */
async function updateLocks() {
  if (isLoading) return;
  isLoading = true;
  const current = search;
  try {
    const [first, end] = visible();
    const isAtEnd = hasMore && end >= locks.length - MARGIN;
    const answer = await list(locks[first - 1]?.name, isAtEnd ? PAGE : Math.max(end - first, MARGIN));
    if (current === search) take(first, answer);
    $('window').classList.remove('stale');
  } catch (error) {
    if (locks.length === 0) showEmpty(error.status ? error.message : 'The service does not answer.');
    $('window').classList.add('stale');
  } finally {
    isLoading = false;
  }
  if (current === search) render();
  else await updateLocks();
}

$('window').addEventListener('scroll', () => {
  render();
  if (hasMore && visible()[1] >= locks.length - MARGIN) updateLocks();
}, { passive: true });

$('prefix').addEventListener('input', () => {
  prefix = $('prefix').value;
  search += 1;
  [locks, hasMore] = [[], true];
  $('window').scrollTop = 0;
  updateLocks();
});

// One lock, and its forced release.

let shown = null;

function describe(lock) {
  const parts = element('dl', { className: 'parts' });
  const add = (title, text) => parts.append(element('dt', {}, title), element('dd', {}, text));
  const who = (it) => `${it.client} on ${it.host}, process ${it.pid}, for ${age(it.since_ms)}`;
  add('State', state(lock));
  lock.holders.forEach((it, index) => add(index === 0 ? 'Held by' : '', `${who(it)}, token ${it.token}`));
  if (value(lock) !== '') add('Value', value(lock));
  lock.waiters.slice(0, 10).forEach((it, index) => add(index === 0 ? 'Waiting' : '', who(it)));
  if (lock.waiters.length > 10) add('', `and ${lock.waiters.length - 10} more`);
  return parts;
}

async function openDetails(name) {
  const answer = await ask(`v1/locks?${new URLSearchParams({ prefix: name, limit: 1 })}`).catch(() => null);
  const known = answer ? answer.locks.find((lock) => lock.name === name) : locks.find((lock) => lock.name === name);
  shown = known ?? { name, holders: [], waiters: [] };
  write($('details-name'), name);
  $('details-content').replaceChildren(describe(shown));
  $('force').hidden = true;
  $('force-open').hidden = shown.holders.length === 0;
  if (!$('details').open) $('details').showModal();
}

/** The lock with the holders that lose it by force: the first one, and those with the same token. */
function taken(lock) {
  return { ...lock, holders: lock.holders.filter((it) => it.token === lock.holders[0].token) };
}

const othersKeepIt = () => taken(shown).holders.length < shown.holders.length;

$('force-open').addEventListener('click', () => {
  const next = othersKeepIt()
    ? 'The other holders keep it.'
    : 'The next client gets it when the loss is confirmed, or when the lease of the holder has ended.';
  write($('force-text'), `This takes “${shown.name}” from ${holder(taken(shown))}. ${next}`);
  write($('force-problem'), '');
  [$('force').hidden, $('force-open').hidden] = [false, true];
  $('force-token').focus();
});

$('force-cancel').addEventListener('click', () => {
  [$('force').hidden, $('force-open').hidden] = [true, false];
});

$('force').addEventListener('submit', async (event) => {
  event.preventDefault();
  const headers = { Authorization: `Bearer ${$('force-token').value}`, 'Content-Type': 'application/json' };
  const body = JSON.stringify({ name: shown.name, token: shown.holders[0].token });
  try {
    const { ended } = await ask('v1/force-release', { method: 'POST', headers, body });
    const lost = `This lock was taken from ${holder(taken(shown))}.`;
    const next = othersKeepIt()
      ? 'The other holders keep it.'
      : `It is free when the loss is confirmed, in ${age(ended[0].withheld_ms ?? 0)} at the latest.`;
    $('force-token').value = '';
    write($('force-problem'), '');
    report(`“${shown.name}” was taken from ${holder(taken(shown))}`);
    $('details-content').replaceChildren(element('p', { className: 'notice' }, `${lost} ${next}`));
    $('force').hidden = true;
  } catch (error) {
    write($('force-problem'), error.status === 401 ? 'This is not the token of the service.' : error.message);
  }
});

$('sign-in-form').addEventListener('submit', () => {
  sessionStorage.setItem(TOKEN, $('sign-in-token').value);
  $('sign-in-token').value = '';
  updateStatus();
  updateLocks();
});

/** Updates while the page can be seen. */
async function follow(update) {
  for (;;) {
    if (!document.hidden) await update();
    await new Promise((resolve) => { setTimeout(resolve, UPDATE_MS); });
  }
}

follow(updateStatus);
follow(updateLocks);
