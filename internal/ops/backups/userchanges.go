package backups

import (
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// maxUserChangeBytes bounds the changes that wait for a snapshot. A restore sees further ones only
// from the time of that snapshot.
const maxUserChangeBytes = 4 << 20

// userChanges collects the changes of users for the next snapshot. It is safe for concurrent use.
type userChanges struct {
	mu sync.Mutex
	// seen is the latest state of the users, or nil. exported is the position of the latest export.
	seen     *topo.Range
	exported topo.Position
	queue    []*backupv1.UserChange
	bytes    int
}

// observe notes the next state of topo.UsersRange.
func (u *userChanges) observe(users topo.Range) {
	u.mu.Lock()
	defer u.mu.Unlock()
	// The clock is read under the lock, so that a snapshot has all changes before its own time.
	if u.seen != nil {
		if change := backup.NewUserChange(*u.seen, users, time.Now()); change != nil {
			u.add(change)
		}
	}
	u.seen = &users
}

// add queues a change if there is room. The caller must have exclusive access to u.
func (u *userChanges) add(change *backupv1.UserChange) {
	if size := proto.Size(change); u.bytes+size <= maxUserChangeBytes {
		u.queue = append(u.queue, change)
		u.bytes += size
	}
}

// take returns the changes since the previous export, for the snapshot of the one at a position.
// Those that this export is too early for are returned by the next call too.
func (u *userChanges) take(export topo.Position) []*backupv1.UserChange {
	u.mu.Lock()
	defer u.mu.Unlock()
	changes := slices.DeleteFunc(u.queue, func(c *backupv1.UserChange) bool { return !endOf(c).After(u.exported) })
	u.queue, u.bytes, u.exported = nil, 0, export
	for _, change := range changes {
		if endOf(change).After(export) {
			u.add(change)
		}
	}
	return changes
}

func endOf(c *backupv1.UserChange) topo.Position {
	return topo.Position{Epoch: c.GetEpoch(), Revision: c.GetToRevision()}
}

// joinUserChanges returns the changes of two consecutive snapshots, as far as they fit into one.
func joinUserChanges(first, second *backupv1.Snapshot) []*backupv1.UserChange {
	var joined userChanges
	for _, change := range slices.Concat(first.GetUserChanges(), second.GetUserChanges()) {
		joined.add(change)
	}
	return joined.queue
}
