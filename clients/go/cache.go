package plumeria

import (
	"container/list"
	"time"
)

// Caching controls whether the client keeps a lock between acquisitions. A cached lock can be reacquired without a
// request, but must be revoked before another client can acquire it. A Caching can be passed as an [Option].
type Caching uint8

const (
	// AdaptiveCache enables explicit caching for locks that this client tends to reuse. A lock is cached if it was
	// reused the last time it was cached, or if most other recently cached locks were reused.
	AdaptiveCache Caching = iota + 1
	// AlwaysCache enables explicit caching for all locks. The client keeps a lock until another client wants it or it
	// is evicted from the cache.
	AlwaysCache
	// NeverCache releases a lock after every acquisition, so the next holder gets a higher token.
	NeverCache
	// HotCache is the default. It caches locks only while the client reacquires them at least 100 times per second, and
	// releases a lock after about 200 ms of inactivity. An exclusive acquisition that reads its token never shares it.
	HotCache
)

// isExplicit reports whether acquisitions may share a token, and an idle lock may stay cached for Config.CacheIdle.
func (c Caching) isExplicit() bool { return c == AdaptiveCache || c == AlwaysCache }

func (c Caching) apply(o options) options {
	o.caching = c
	return o
}

func (c Caching) check() error {
	if c < AdaptiveCache || c > HotCache {
		return invalid("%d is not a valid Caching value", c)
	}
	return nil
}

const (
	// Each trial has a weight of 1/scoreWindowTrials in the score, so 17 lost trials halve it.
	scoreWindowTrials = 24
	// Even when caching does not pay off, the client caches this fraction of grants so that it notices a change.
	trialRateMin = 1.0 / 64
	// Maximum idle time for a cached lock while the cluster is near its lock limit.
	nearLockLimitIdle = time.Second
)

// cache tracks which of a session's locks are worth keeping.
//
// It learns this from trials. A trial begins when a grant first becomes idle and the client keeps it. The trial is won
// if the grant is reused, and lost if it is released first.
type cache struct {
	// Held locks, least recently used first. The values are of type *lock.
	explicit, hot list.List
	heat          heat
	// Locks that were reused in their last trial. Limited to Config.CacheLocks entries.
	winners map[string]struct{}
	// Fraction of recent trials of all other locks that ended in reuse, from 0 to 1.
	score float64
}

func (c *cache) remove(l *lock) {
	if l.cacheEntry != nil {
		l.cacheList.Remove(l.cacheEntry)
		l.cacheEntry, l.cacheList = nil, nil
	}
}

// beginTrial decides whether to cache a grant that becomes idle for the first time.
func (l *lock) beginTrial() bool {
	c := &l.session.cache
	g := l.grant
	_, hasWon := c.winners[l.name]
	isLikelyToPay := hasWon || c.score > 0.5

	// A sample of the other grants also gets a trial, so that the score can recover. The token serves as a random number
	// from 0 to 1, and is hashed first because tokens can be evenly spaced.
	random := float64(uint32(g.token*0x9e3779b97f4a7c15>>32)) / (1 << 32)
	isSampled := random < c.score*c.score || random < trialRateMin

	g.isCachingDecided = true
	g.isOnTrial = isLikelyToPay || isSampled
	return g.isOnTrial
}

// endTrial records the result of the grant's trial, if it has one.
func (l *lock) endTrial(isReused bool) {
	if !l.grant.isOnTrial {
		return
	}
	l.grant.isOnTrial = false
	c := &l.session.cache
	_, hasWon := c.winners[l.name]
	switch {
	case hasWon && !isReused:
		delete(c.winners, l.name)
	case !hasWon && !isReused:
		c.score -= c.score / scoreWindowTrials
	case !hasWon && isReused:
		c.score += (1 - c.score) / scoreWindowTrials
		if len(c.winners) >= l.session.config.CacheLocks {
			// Evict an arbitrary winner to make room.
			for other := range c.winners {
				delete(c.winners, other)
				break
			}
		}
		c.winners[l.name] = struct{}{}
	}
}

// onUsed records that a user has finished with the lock.
func (s *session) onUsed(l *lock) {
	order := &s.cache.explicit
	g := l.grant
	if g == nil || g.isSingleAcquisition {
		return
	}
	if !g.isExplicit {
		order = &s.cache.hot
		if !g.isCounted {
			g.isCounted = true
			g.isHot = s.cache.heat.onAcquisition(l.name, s.now.mono, g.waitTime)
		}
	}
	l.lastUsedAt = s.now.mono
	if l.cacheList == order {
		order.MoveToBack(l.cacheEntry)
		return
	}
	s.cache.remove(l)
	l.cacheEntry, l.cacheList = order.PushBack(l), order
	s.evictIdle()
}

func (s *session) evictIdle() {
	s.evict(&s.cache.explicit, s.config.CacheIdle)
	s.evict(&s.cache.hot, hotIdle)
}

// evict releases the least recently used locks until the list is within its limit and no lock has been unused for
// longer than idle. A lock that is in use is only removed from the list, and is added again when its user finishes.
func (s *session) evict(order *list.List, idle time.Duration) {
	for order.Len() > 0 {
		l := order.Front().Value.(*lock)
		if order.Len() <= s.config.CacheLocks && s.now.mono-l.lastUsedAt < idle {
			return
		}
		s.cache.remove(l)
		if g := l.grant; g != nil && l.users == 0 {
			g.isSpent = true
			if !g.isExplicit {
				// A hot lock's trial does not count as lost, because a short idle period does not show that the lock moves between
				// clients.
				g.isOnTrial = false
			}
			s.markDirty(l)
		}
	}
}
