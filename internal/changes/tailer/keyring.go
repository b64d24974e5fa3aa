package tailer

import (
	"context"
	"errors"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// Keyring is the marker.Keyring of a reader of one server's binlog. It loads the server's keys when
// a marker needs them. It is not safe for concurrent use.
type Keyring struct {
	load     func() (marker.Keys, event.Coordinates, error)
	position func() event.Coordinates
	keys     marker.Keys
	// completeTo is where the binlog ended before the keys were last loaded. An agent stores a key
	// before anything is signed with it, so the markers up to there have no other keys. Forged
	// markers thus cause at most one load for each time that the reader catches up.
	completeTo event.Coordinates
	// needsKeys is Config.NeedsKeys.
	needsKeys bool
	err       error
}

// NewKeyring returns a Keyring without connecting. dial opens a connection as a user who may read
// the sidecar database. position returns the end of the event that the reader is examining.
func NewKeyring(
	ctx context.Context, dial func(context.Context) (*client.Conn, error), position func() event.Coordinates,
) *Keyring {
	load := func() (marker.Keys, event.Coordinates, error) { return loadKeys(ctx, dial) }
	return &Keyring{load: load, position: position}
}

// Any implements marker.Keyring. The reader must call Err before it acts on the result.
func (k *Keyring) Any(matches func(*marker.Key) bool) bool {
	if k.keys.Any(matches) {
		return true
	}
	if k.err != nil || !k.completeTo.Before(k.position()) {
		return false
	}
	k.keys, k.completeTo, k.err = k.load()
	if k.err == nil && k.needsKeys && len(k.keys) == 0 {
		k.err = errors.New("the sidecar database has none yet; the server's agent adds them")
	}
	return k.keys.Any(matches)
}

// Err returns the error that has prevented a check. A genuine marker may then have been rejected.
func (k *Keyring) Err() error {
	if k.err != nil {
		return fmt.Errorf("read the keys of the binlog's markers: %w", k.err)
	}
	return nil
}

func loadKeys(
	ctx context.Context, dial func(context.Context) (*client.Conn, error),
) (keys marker.Keys, end event.Coordinates, _ error) {
	conn, err := dial(ctx)
	if err != nil {
		return nil, end, err
	}
	defer conn.Close()
	if end, err = dump.End(ctx, conn); err != nil {
		return nil, end, err
	}
	_, rows, err := conn.QueryAll(ctx, marker.ReadSQL)
	// The source of an import has no agent, and so neither keys nor markers.
	if errno.Is(err, errno.NoSuchTable, errno.NoSuchDatabase, errno.TableAccessDenied, errno.DatabaseAccessDenied) {
		return nil, end, nil
	}
	isListed := map[string]bool{} // most keys are stored twice
	for _, row := range rows {
		if !isListed[string(row[1])] {
			isListed[string(row[1])] = true
			keys = append(keys, marker.FromRow(row[1]))
		}
	}
	return keys, end, err
}
