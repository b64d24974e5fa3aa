package spill

import (
	"sync"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/budget"
)

// Quota is one session's share of the gateway's temporary files. It is safe for concurrent use. A
// nil or zero Quota limits nothing.
//
// The budget keeps a part for other users. A session may take only half of it, so that the other
// sessions of its own user have room too.
type Quota struct {
	disk *budget.Budget

	mu      sync.Mutex // makes a check of account and its change one step
	account budget.Account
}

// NewQuota returns an empty share of disk, which may be nil.
func NewQuota(disk *budget.Budget) Quota { return Quota{disk: disk, account: disk.Account()} }

// SetUser charges the session's files to a user.
func (q *Quota) SetUser(user string) { q.account.SetUser(user) }

// Close gives back the whole share. Buffers may still be reset afterwards.
func (q *Quota) Close() { q.release(q.account.Reserved()) }

// reserve does not wait, because a cursor can keep its file for as long as its client likes.
func (q *Quota) reserve(bytes int64) error {
	if q == nil || q.disk == nil {
		return nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	limit := q.disk.Stats().Limit
	if q.account.Reserved()+bytes > limit/2 {
		return errcode.New(errcode.StatementLimit,
			"bytes in temporary files, for which a session may use half of the gateway's --temp-bytes", limit/2)
	}
	if q.account.TryReserve(int(bytes)) != nil {
		return errcode.New(errcode.StatementLimit,
			"bytes in temporary files while other sessions use the rest of the gateway's --temp-bytes", limit)
	}
	return nil
}

func (q *Quota) release(bytes int64) {
	if q == nil {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.account.Release(int(min(bytes, q.account.Reserved())))
}
