package backend

import "crypto/sha256"

// effectMemo memoizes the side effects of a statement that survive its rollback: sequence values,
// sharding keys computed by a server, and rows written to autocommit lookup tables.
type effectMemo struct {
	current  []effect                    // effects of the current attempt
	previous map[[sha256.Size]byte][]any // results of earlier attempts not yet reused
	retry    bool                        // the next statement is a retry of this one
	keep     bool                        // the next statement continues this one
}

// effect holds the hash of an operation and its result.
type effect struct {
	key    [sha256.Size]byte
	result any
}

// MarkRetry declares that the next statement is a retry of the previous one, which failed and was
// rolled back on all shards. The retry reuses the same sequence values and computed keys. It does
// not insert the same lookup rows again, because they would appear to be duplicates written by
// another client.
func (b *Backend) MarkRetry() { b.effects.retry = true }

// ForgetEffects must precede each statement of a command. A statement can start again before it has
// run, and must not then reuse the generated values of the statement before it.
func (b *Backend) ForgetEffects() { b.effects = effectMemo{} }

// KeepEffects declares that the next statement continues the previous one. A retry repeats both.
func (b *Backend) KeepEffects() { b.effects.keep = true }

// RepeatStep declares that the next statement is a retry of r, which was undone. Unlike MarkRetry,
// it does not repeat the statements that r has continued.
func (r *Statement) RepeatStep() {
	r.b.effects.repeatFrom(r.earlierEffects)
	r.b.effects.keep = true
}

// begin discards the effects of the previous statement, unless the new statement is a retry of it.
func (d *effectMemo) begin() {
	if d.keep && !d.retry {
		d.keep = false
		return
	}
	if !d.retry {
		*d = effectMemo{}
		return
	}
	// An attempt may fail before it has reused all results, so the unused ones carry over. The
	// results of equal operations stay in their order.
	previous := make(map[[sha256.Size]byte][]any, len(d.current))
	for _, it := range d.current {
		previous[it.key] = append(previous[it.key], it.result)
	}
	for key, result := range d.previous {
		previous[key] = append(previous[key], result...)
	}
	*d = effectMemo{previous: previous}
}

// repeatFrom starts a retry of the operations that follow the first n.
func (d *effectMemo) repeatFrom(n int) {
	kept := d.current[:n:n]
	// To begin, the repeated operations look like a whole attempt.
	d.current, d.retry = d.current[n:], true
	d.begin()
	d.current = kept
}

// Memoized returns the result that an earlier attempt memoized under key. Each memoized result is
// returned once per attempt.
func (r *Statement) Memoized(key string) (result any, ok bool) {
	memo, sum := &r.b.effects, sha256.Sum256([]byte(key))
	remaining := memo.previous[sum]
	if len(remaining) == 0 {
		return nil, false
	}
	memo.previous[sum] = remaining[1:]
	// This attempt may fail too.
	memo.current = append(memo.current, effect{sum, remaining[0]})
	return remaining[0], true
}

// Memoize memoizes the result of a side effect for the next attempt.
func (r *Statement) Memoize(key string, result any) {
	r.b.effects.current = append(r.b.effects.current, effect{sha256.Sum256([]byte(key)), result})
}
