// The state of the cluster, and the start of the page.

import { showDeadlocks, showLastDeadlocks } from './blockers.js';
import { $, ask, count, element, follow, isOutage, number, report, write } from './common.js';
import { updateDetails } from './details.js';
import { updateList } from './lists.js';
import { markOld } from './outage.js';
import { handleSignIn } from './sign-in.js';

/** Seconds that a chart shows. */
const CHART = 120;
/** Pause between two searches for deadlocks, which read all queues. */
const DEADLOCKS_MS = 3000;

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

function showMember(member, version) {
  const [kind, role] = HEALTH[member.role] ?? ['warn', member.role];
  const behind = member.lag_ops > 0 ? `${count(member.lag_ops, 'operation')} behind` : 'up to date';
  const state = member.role === 'unreachable' ? 'not responding' : member.lag_ops === null ? 'stores no lock data' : behind;
  return element('li', { className: 'card' },
    element('h3', {}, `Member ${member.id ?? '?'}`, element('span', { className: `pill ${kind}` }, role)),
    element('p', { className: 'line' }, element('span', { className: 'quiet' }, member.address), element('span', {}, state)),
    element('p', { className: 'quiet detail' }, [version && `Version ${version}`, member.durability].filter(Boolean).join(' · ')));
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

function isUnsafe(status) {
  return status.summary[0]?.startsWith('unsafe:') ?? false;
}

function condition(status) {
  if (isUnsafe(status)) return 'More than one cluster is active, so a lock could be granted twice';
  return status.serving ? 'The cluster is available' : 'The cluster is unavailable';
}

function reportChanges(status) {
  if (before === null) return;
  if (status.primary !== before.primary && status.primary !== null) {
    report(`Member ${status.primary} became primary (view ${status.view})`);
  }
  for (const member of status.members) {
    const old = before.members.find((other) => other.id === member.id);
    const [was, is] = [old?.role === 'unreachable', member.role === 'unreachable'];
    if (old && was !== is) report(`Member ${member.id} ${is ? 'is not responding' : 'is responding again'}`);
  }
  if (condition(status) !== condition(before)) report(condition(status));
}

async function updateStatus() {
  try {
    const status = await ask('v1/status');
    markOld('status', !status.serving && !isUnsafe(status));
    const isWhole = status.members.every((member) => member.in_sync || member.role === 'witness');
    setHealth(...(!status.serving ? ['bad', isUnsafe(status) ? 'Unsafe' : 'Not serving']
      : !isWhole ? ['warn', 'Some members are missing']
      : status.summary.length > 1 || status.warnings.length > 0 ? ['warn', 'Needs attention'] : ['good', 'Healthy']));
    showNotices([...(status.serving ? status.summary.slice(1) : status.summary), ...status.warnings], status.serving ? '' : 'bad');
    write($('view'), [status.view !== null && `View ${status.view}`, `lockctl ${status.service_version}`].filter(Boolean).join(' · '));
    if (status.name) {
      write($('cluster'), status.name);
      document.title = `${status.name} · Plumeria`;
    }
    $('members').replaceChildren(...status.members.map((member) => showMember(member, status.versions[member.address])));
    $('scope').hidden = status.prefixes.includes('');
    write($('scope'), `The access rules limit this page to names starting with “${status.prefixes.join('” or “')}”, `
      + 'and to sessions with the service’s identity. Chains and deadlocks that pass through other names are incomplete or missing.');
    showFigures(status);
    draw('grants', status.grants_per_second);
    draw('ops', status.ops_per_second);
    reportChanges(status);
    before = status;
  } catch (error) {
    if (error.status === 401) return setHealth('warn', 'Token needed');
    markOld('status', true);
    setHealth('bad', isOutage(error) ? 'Disconnected' : 'Rejected');
    const reason = error.status ? `Cannot load the status: ${error.message}.` : 'The service is not responding.';
    showNotices([`${reason} This page shows the last known state, and keeps retrying.`], 'bad');
    $('members').classList.add('stale');
    return;
  }
  $('members').classList.remove('stale');
}

handleSignIn(() => {
  updateStatus();
  updateList();
});

showLastDeadlocks('');
follow(updateStatus);
follow(updateList);
follow(updateDetails);
follow(showDeadlocks, DEADLOCKS_MS);
