package streamer

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// An agent has only the passwords of its own shard. It asks the agent of each target for the
// password of the stream account there. That agent answers only while a movement record names both
// shards. See docs/design/tablet-hosts.md.

// passwordTimeout bounds one request for a password.
const passwordTimeout = 2 * time.Second

// passwordCache has the latest answer of each target, by KEYSPACE/SHARD. The zero value is ready
// for concurrent use.
type passwordCache struct{ byShard sync.Map }

type cachedPassword struct {
	password string
	askedAt  time.Time
}

// passwordOf returns the password of the stream account on a tablet's server.
func (m *Streamer) passwordOf(ctx context.Context, t *topov1.Tablet) (string, error) {
	if t.GetKeyspace() == m.cfg.Keyspace && t.GetShard() == m.cfg.Shard {
		return m.cfg.Login.Secret(), nil
	}
	shard := t.GetKeyspace() + "/" + t.GetShard()
	entry, _ := m.passwords.byShard.Load(shard)
	last, isKnown := entry.(cachedPassword)
	// A stream opens many sessions at once. The steps of a rotation are further apart than this.
	if isKnown && time.Since(last.askedAt) < credentials.ReloadInterval {
		return last.password, nil
	}
	ctx, cancel := context.WithTimeout(ctx, passwordTimeout)
	defer cancel()
	res, err := m.cfg.Agent(t).GetStreamPassword(ctx, connect.NewRequest(&tabletv1.GetStreamPasswordRequest{}))
	switch {
	case err == nil:
		last.password = res.Msg.GetPassword()
	case !isKnown: // otherwise the stream goes on while the target's agent is down
		return "", fmt.Errorf("get the stream password of shard %s from the agent of %s: %w", shard, t.GetAlias(), err)
	}
	last.askedAt = time.Now()
	m.passwords.byShard.Store(shard, last)
	return last.password, nil
}

// Sources returns the sources of the movements that have this shard as a target.
func (m *Streamer) Sources() (sources []*reshardv1.MovementEnd) {
	movements := m.movements.Load()
	if movements == nil {
		return nil
	}
	for _, mv := range *movements {
		if slices.ContainsFunc(mv.GetTargets(), m.isLocalShard) {
			sources = append(sources, mv.GetSources()...)
		}
	}
	return sources
}
