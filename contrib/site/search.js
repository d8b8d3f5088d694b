// Ranks the results of mdBook's search, for questions as well as for flags and pasted error messages. Its own index
// splits words at hyphens, ignores their order and knows no synonyms.
/* global elasticlunr */
'use strict';
{
  /** The length, in words, at which a phrase counts as a quotation, and the maximum query length. */
  const QUOTE = 4;
  const QUERY_MAX = 60;
  /** Added to the number of sections that contain a word, so that the rarest words do not dominate. */
  const RARE = 30;
  /** Weights, relative to one of the query's words in a section's text. */
  const SYNONYM = 0.85;
  const HEADING = 1;
  const PAIR = 0.2;
  /** Bonus for a section whose heading has no words other than the query's. */
  const FOCUS = 0.6;
  /** @type {[RegExp, number][]} The first match gives a page's weight. Most questions are answered outside the reference. */
  const PAGES = [
    [/^docs\/(internals\/|index)/, 0.5],
    [/\/questions\./, 1.2],
    [/^docs\/(yfs|journal)|\/yfs/, 0.65],
    [/^(docs\/reference\/|api\/http)/, 0.8],
    [/^(docs\/|index)/, 1],
    [/^/, 0.5],
  ];
  /** Common in questions and rare in a manual, but they say nothing about the subject. */
  const FILLERS =
    'anyone best currently else example find goes happen help here instead know make much need out please possible ' +
    'someone something still support sure up way';
  /** Each word or phrase in a group also finds the others. */
  const SYNONYMS = [
    'lock, mutex, key',
    'name, key',
    'acquire, obtain, take, grab',
    'release, unlock, free',
    'force, break, steal, preempt, manually',
    'stuck, hang, hung, frozen',
    'holder, owner',
    'hold, held, own',
    'lease, ttl, expiration, expiry, time to live',
    'renew, extend, refresh, prolong, heartbeat, keepalive, watchdog',
    'crash, die, dies, died, dead, kill, sigkill, oom, power failure',
    'lose, lost, loss',
    'wait, block',
    'timeout, time out, give up, deadline',
    'try-acquire, trylock, nowait, non blocking, nonblocking, fail immediately, skip',
    'reentrancy, reentrant, recursive, nested, same lock twice',
    'shared lock, read write, rwlock, reader',
    'semaphore, concurrency, concurrent, at a time, at once, simultaneously, parallel',
    'multiple, several',
    'count, how many, number',
    'waiter, waiting, queue, contention',
    'cancel, abort, interrupt, stop waiting',
    'forever, indefinitely, never',
    'check, test, tell, detect, verify',
    'immediately, instantly, right away',
    'automatically, auto',
    'metadata, payload, extra data, custom data',
    'disconnect, connection drops, connection lost, connection loss, reconnect',
    'pause, freeze, gc, stall',
    'clock, ntp, skew, drift',
    'mock, fake, stub',
    'decorator, annotation',
    'serverless, lambda',
    'compare, comparison, vs, versus, difference, alternative',
    'fairness, fair, fifo, starvation, starve, priority',
    'notify, notification, callback, subscribe, watch',
    'transfer, hand over, handover, pass',
    'job, task',
    'scheduled, cron, cronjob, periodic, nightly, daily, hourly',
    'twice, duplicate',
    'leader, leadership, master, primary',
    'no leader, no primary',
    'step down, resign',
    'leader election, active passive, standby',
    'tenant, environment, namespace, prod',
    'member, node, server, replica',
    'host, hostname, machine, instance, server',
    'process, application, app, worker, pod',
    'shell, bash',
    'database, db, sql, postgres, postgresql, mysql',
    'outage, down, unavailable, unreachable',
    'partition, split',
    'high availability, ha, fault tolerance',
    'region, data center, data centre, datacenter, zone',
    'certificate, cert',
    'tls, ssl, mtls, encrypt',
    'authentication, auth, login',
    'access rules, permission, acl, rbac, authorization, restrict',
    'kubernetes, k8s',
    'container, docker',
    'backup, back up, snapshot',
    'restore, recover',
    'restart, reboot',
    'shut down, shutdown, stop',
    'upgrade, update, new version',
    'move, migrate',
    'add, join, scale',
    'quorum, majority',
    'witness, arbiter, tie breaker',
    'damaged, corrupt, broken',
    'persistent, persist, durability, survive',
    'history, audit, past',
    'monitoring, metrics, prometheus',
    'ui, gui, dashboard',
    'remove, delete, decommission, clear',
    'downgrade, roll back, rollback',
    'list, show, see',
    'maximum, max, limit, size, capacity',
    'slow, latency',
    'performance, throughput, fast, benchmark',
    'sizing, hardware',
    'memory, ram',
    'set up, setup, install, deploy, configure',
    'length, size',
    'disk, space',
    'growth, grow',
    'directory, dir, folder',
    'configuration, config, settings',
    'error, exception, throw',
    'async, asyncio, asynchronous',
    'go, golang',
    'javascript, js, nodejs, typescript, npm',
    'http, rest',
  ];

  /** @type {(text: string) => string[]} A flag stays whole, but "read-write" is the same as "read write". */
  const words = (text) =>
    (text.toLowerCase().match(/--\w+(-\w+)*|\w+/g) ?? []).map((word) => (word.startsWith('--') ? word : elasticlunr.stemmer(word)));
  /** @type {(list: string[]) => string} */
  const padded = (list) => ` ${list.join(' ')} `;

  const stopWords = new Set([...Object.keys(elasticlunr.defaultStopWords), FILLERS].flatMap(words));
  /** @type {(word: string) => boolean} */
  const meaningful = (word) => !stopWords.has(word);
  const synonyms = SYNONYMS.map((group) => group.split(', ').map((phrase) => padded(words(phrase))));
  /** @type {(term: string) => string[]} */
  const alternatives = (term) => [...new Set([term, ...synonyms.filter((group) => group.includes(term)).flat()])];
  const searchWords = elasticlunr.Index.prototype.search;
  /** @type {{ref: string, doc: object, url: string, title: string, text: string}[] | undefined} */
  let sections;

  /** @type {(query: string, options: object) => {ref: string, doc: object, score: number}[]} */
  elasticlunr.Index.prototype.search = function (query, options) {
    sections ??= Object.entries(this.documentStore.docs).map(([ref, doc]) => ({
      ref,
      doc,
      url: window.search.doc_urls[ref],
      title: padded(words(doc.title)),
      text: padded(words(`${doc.breadcrumbs} ${doc.body}`)),
    }));
    const meanLength = sections.reduce((sum, { text }) => sum + text.length, 0) / sections.length;

    /** @type {(phrase: string, rarityMax?: number) => {rarity: number, scores: number[]}} BM25, with a bonus for the heading. */
    const match = (phrase, rarityMax = Infinity) => {
      const counts = sections.map(({ text }) => (text.includes(phrase) ? text.split(phrase).length - 1 : 0));
      const rarity = Math.min(rarityMax, Math.log((sections.length + RARE) / (counts.filter(Boolean).length + RARE)));
      const scores = sections.map(({ title, text }, i) => {
        const frequency = (2 * counts[i]) / (counts[i] + 0.5 + (0.5 * text.length) / meanLength);
        return rarity * (frequency + (title.includes(phrase) ? HEADING : 0));
      });
      return { rarity, scores };
    };

    const asked = words(query).slice(0, QUERY_MAX);
    /** @type {(length: number) => string[][]} */
    const phrases = (length) => asked.slice(length - 1).map((_, start) => asked.slice(start, start + length));

    // The query's terms are its words, and the phrases that have synonyms. A section scores once for each.
    const terms = new Set([
      ...phrases(1).filter((word) => word.some(meaningful) || !asked.some(meaningful)).map(padded),
      ...synonyms.flat().filter((phrase) => padded(asked).includes(phrase)),
    ]);
    const termScores = [...terms].map((term) => {
      const { rarity, scores } = match(term);
      // A rare synonym must not count for more than the word that was asked for.
      const others = alternatives(term).map((other) => match(other, rarity).scores);
      return scores.map((score, i) => Math.max(score, ...others.map((other) => SYNONYM * other[i])));
    });
    const pairScores = phrases(2)
      .filter((pair) => pair.every(meaningful) || asked.length === 2)
      .map((pair) => match(padded(pair)).scores);
    const quoteScores = phrases(QUOTE)
      .filter((quote) => quote.filter(meaningful).length > 1)
      .map((quote) => match(padded(quote)).scores);
    const related = new Set([...terms].flatMap(alternatives).flatMap((phrase) => phrase.split(' ')));
    // mdBook's score counts little, but it also finds the beginnings and parts of words.
    const partial = new Map(searchWords.call(this, query, options).map(({ ref, score }, _, [best]) => [ref, score / best.score]));

    return sections
      .map(({ ref, doc, url, title }, i) => {
        /** @type {(lists: number[][]) => number} */
        const sum = (lists) => lists.reduce((total, scores) => total + scores[i], 0);
        // A section that has most of the terms beats one with a single rare term.
        const coverage = (1 + termScores.filter((scores) => scores[i] > 0).length) / (1 + terms.size);
        // This page quotes parts of error messages. They must outweigh a sample with the same lock name.
        const quotes = (url.includes('troubleshooting') ? 1 : PAIR) * sum(quoteScores);
        const subject = title.trim().split(' ').filter(meaningful);
        const focus = 1 + FOCUS * subject.filter((word) => related.has(word)).length / (subject.length + 1);
        const score = focus * coverage ** 0.5 * sum(termScores) + PAIR * sum(pairScores) + quotes + (partial.get(ref) ?? 0);
        return { ref, doc, score: score * PAGES.find(([pattern]) => pattern.test(url))[1] };
      })
      .filter(({ score }) => score > 0)
      .sort((a, b) => b.score - a.score);
  };

  // mdBook listens only for key events, so it misses text pasted with the mouse.
  const field = document.getElementById('mdbook-searchbar');
  field.addEventListener('input', () => field.dispatchEvent(new Event('keyup')));

  // After a search for a sentence, mdBook would highlight every letter "a" on the page.
  for (const mark of document.querySelectorAll('mark')) {
    if (words(mark.textContent).every((word) => stopWords.has(word))) mark.replaceWith(...mark.childNodes);
  }
}
