package plumeria

import (
	"container/list"
	"iter"
)

// valuesOf iterates over a list whose values have type T. The loop may remove the current entry.
func valuesOf[T any](entries *list.List) iter.Seq[T] {
	return func(yield func(T) bool) {
		for entry := entries.Front(); entry != nil; {
			value := entry.Value.(T)
			entry = entry.Next()
			if !yield(value) {
				return
			}
		}
	}
}
