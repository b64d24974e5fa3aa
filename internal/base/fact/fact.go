// Package fact represents values that a peer may not have reported, and three-valued conditions
// over them.
//
// Every accessor of a Fact requires the caller to handle the unknown case, so an absent field is
// never mistaken for zero or false. The package does not read the clock; callers pass in all times.
package fact

import (
	"cmp"
	"fmt"
	"time"
)

// Reason explains why a fact is unknown.
type Reason uint8

// Reasons why a fact is unknown.
const (
	NeverReported Reason = iota // the zero value; the peer may be too old to have the field
	Unreachable                 // the peer could not be reached
	Stale                       // the last report is too old
	QueryFailed                 // the peer's query for the value failed
	NotApplicable               // for example, the source of a server that does not replicate
)

// String returns a human-readable form of the reason.
func (r Reason) String() string {
	switch r {
	case NeverReported:
		return "never reported"
	case Unreachable:
		return "unreachable"
	case Stale:
		return "stale"
	case QueryFailed:
		return "query failed"
	case NotApplicable:
		return "not applicable"
	}
	return fmt.Sprintf("reason %d", uint8(r))
}

// Fact is either a value of type T with its source and time, or the reason why the value is
// unknown. It is immutable. The zero value is unknown with reason NeverReported.
type Fact[T any] struct {
	value  T
	known  bool
	at     time.Time
	source string
	reason Reason
	detail string
}

// Known returns a fact that source (such as a tablet alias or "etcd") reported at the given time.
func Known[T any](value T, at time.Time, source string) Fact[T] {
	return Fact[T]{value: value, known: true, at: at, source: source}
}

// Missing returns an unknown fact with a reason and an optional human-readable detail.
func Missing[T any](reason Reason, detail string) Fact[T] {
	return Fact[T]{reason: reason, detail: detail}
}

// FromPtr returns the fact for a field with explicit presence. A nil pointer means NeverReported.
// The value is copied.
func FromPtr[T any](p *T, at time.Time, source string) Fact[T] {
	if p == nil {
		return Fact[T]{source: source, at: at}
	}
	return Known(*p, at, source)
}

// Get returns the value and true, or the zero value and false if the fact is unknown. Callers must
// check the second result; test/arch enforces this.
func (f Fact[T]) Get() (T, bool) { return f.value, f.known }

// OrElse returns the value, or other if the fact is unknown. Use it only for display or where the
// default cannot affect the outcome. Decisions must use Get, Is or Match.
func (f Fact[T]) OrElse(other T) T {
	if f.known {
		return f.value
	}
	return other
}

// IsKnown reports whether the fact has a value.
func (f Fact[T]) IsKnown() bool { return f.known }

// At returns when the value was observed, or the zero time if that is unknown. The creator of the
// fact chooses between the reporter's clock and the receiver's.
func (f Fact[T]) At() time.Time { return f.at }

// Source returns the peer that reported the fact or should have reported it. It may be empty.
func (f Fact[T]) Source() string { return f.source }

// Why returns the reason and detail of an unknown fact; ok is false if the fact is known.
func (f Fact[T]) Why() (reason Reason, detail string, ok bool) { return f.reason, f.detail, !f.known }

// Match calls known if the fact has a value and unknown otherwise, and returns the result.
func Match[T, R any](f Fact[T], known func(T) R, unknown func(Reason, string) R) R {
	if f.known {
		return known(f.value)
	}
	return unknown(f.reason, f.detail)
}

// Fresh returns the fact if it is at most maxAge old at now, and otherwise an unknown fact with
// reason Stale. To allow for clock skew, a timestamp up to maxAge in the future is also fresh. An
// unknown fact is returned unchanged.
func (f Fact[T]) Fresh(now time.Time, maxAge time.Duration) Fact[T] {
	if !f.known {
		return f
	}
	age := now.Sub(f.at)
	if age <= maxAge && age >= -maxAge {
		return f
	}
	return Fact[T]{at: f.at, source: f.source, reason: Stale, detail: fmt.Sprintf("reported %v ago", age)}
}

// String formats the value with its source and time, or the reason why it is unknown, for logs and
// operator output.
func (f Fact[T]) String() string {
	if f.known {
		return fmt.Sprintf("%v (%s at %s)", f.value, f.source, f.at.UTC().Format("15:04:05.000"))
	}
	s := "unknown: " + f.reason.String()
	if f.detail != "" {
		s += ": " + f.detail
	}
	if f.source != "" {
		s += " (" + f.source + ")"
	}
	return s
}

// Map applies a function to a known value and keeps provenance; an unknown fact stays unknown for
// the same reason.
func Map[T, R any](f Fact[T], fn func(T) R) Fact[R] {
	out := Fact[R]{known: f.known, at: f.at, source: f.source, reason: f.reason, detail: f.detail}
	if f.known {
		out.value = fn(f.value)
	}
	return out
}

// Is applies pred to the value of f. It returns Unknown if f is unknown.
func Is[T any](f Fact[T], pred func(T) bool) Truth {
	if !f.known {
		return Unknown
	}
	return Of(pred(f.value))
}

// Holds converts a boolean fact to a Truth.
func Holds(f Fact[bool]) Truth { return Is(f, func(b bool) bool { return b }) }

// Both applies pred to the values of two facts. It returns Unknown if either is unknown.
func Both[A, B any](a Fact[A], b Fact[B], pred func(A, B) bool) Truth {
	if !a.known || !b.known {
		return Unknown
	}
	return Of(pred(a.value, b.value))
}

// Equal reports whether two facts have the same value.
func Equal[T comparable](a, b Fact[T]) Truth { return Both(a, b, func(x, y T) bool { return x == y }) }

// EqualTo reports whether f has the value v.
func EqualTo[T comparable](f Fact[T], v T) Truth { return Is(f, func(x T) bool { return x == v }) }

// Less reports whether a is less than b.
func Less[T cmp.Ordered](a, b Fact[T]) Truth {
	return Both(a, b, func(x, y T) bool { return cmp.Less(x, y) })
}

// AtMost reports whether the value of f is less than or equal to v.
func AtMost[T cmp.Ordered](f Fact[T], v T) Truth { return Is(f, func(x T) bool { return x <= v }) }

// Above reports whether the value of f is greater than v.
func Above[T cmp.Ordered](f Fact[T], v T) Truth { return Is(f, func(x T) bool { return x > v }) }

// Newest returns the most recent known fact. If all are unknown it returns the first, and if fs is
// empty the zero Fact.
func Newest[T any](fs ...Fact[T]) Fact[T] {
	var best Fact[T]
	if len(fs) > 0 {
		best = fs[0]
	}
	for _, f := range fs {
		if f.known && (!best.known || f.at.After(best.at)) {
			best = f
		}
	}
	return best
}
