package embed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
)

const (
	// OriginFile is a file in etcd's member directory that holds its own inode number and time of
	// creation. A copy of the file has others, and thereby reveals that the directory is a copy.
	OriginFile = "pelorus-origin"
	// originInterval is how often the file is replaced. A tool that restores files in place would
	// otherwise find it unchanged, and keep the original.
	originInterval = 10 * time.Second
)

// checkOrigin suspends the topology if the member's directory is a copy, which may lack a failover.
// It must return before clients are served: a former primary that missed the failover cannot tell
// such a copy from an intact store, and would accept writes.
func (n *Node) checkOrigin(ctx context.Context, memberDir string, log *slog.Logger) error {
	path := filepath.Join(memberDir, OriginFile)
	copied, err := isCopy(path)
	if err != nil {
		return fmt.Errorf("check whether the data directory is a copy: %w", err)
	}
	if copied {
		log.WarnContext(ctx, "the data directory is a copy; suspending the topology until a control node has "+
			"compared it with the tablets")
		if err := n.suspend(ctx); err != nil {
			return fmt.Errorf("suspend the topology, because %s is a copy; start the member again: %w", memberDir, err)
		}
	}
	if err := writeOrigin(path); err != nil {
		return fmt.Errorf("mark the data directory: %w", err)
	}
	n.clients = append(n.clients, n.run(func(ctx context.Context) error {
		for retry.Sleep(ctx, originInterval) == nil {
			if err := writeOrigin(path); err != nil { // the previous file remains valid
				log.WarnContext(ctx, "failed to renew the mark of the data directory; retrying", obs.Err(err))
			}
		}
		return nil
	}))
	return nil
}

// isCopy reports whether an origin file is not the one that was written. A missing file proves
// nothing. `etcdutl snapshot restore` creates none, but package lineage detects that by itself.
func isCopy(path string) (bool, error) {
	recorded, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	identity, err := fileIdentity(path)
	return identity != string(recorded), err
}

// writeOrigin atomically replaces the origin file with a new one.
func writeOrigin(path string) error {
	next := path + ".new"
	if err := os.RemoveAll(next); err != nil {
		return err
	}
	f, err := os.OpenFile(next, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	identity, err := fileIdentity(next)
	if err == nil {
		_, err = f.WriteString(identity)
	}
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(next, path)
}

// suspend marks an active topology as restored. It leaves a store alone that has no cluster.
func (n *Node) suspend(ctx context.Context) error {
	server, key := n.etcd.Server, []byte(cmp.Or(n.cfg.Prefix, etcd.DefaultPrefix)+"/"+lineage.StateKey)
	for { // another member's client may change the State; Range fails when ctx is done
		stored, err := server.Range(ctx, &pb.RangeRequest{Key: key})
		if err != nil || len(stored.Kvs) == 0 {
			return err
		}
		h, err := lineage.Parse([]topo.KV{{Key: lineage.StateKey, Value: stored.Kvs[0].Value}}, 0)
		// No guard accepts a State that cannot be decoded, and its repair needs a running member.
		if err != nil || h.Suspended() {
			return nil
		}
		op, err := h.AsRestored().Op()
		if err != nil {
			return err
		}
		resp, err := server.Txn(ctx, &pb.TxnRequest{
			Compare: []*pb.Compare{{
				Key: key, Target: pb.Compare_MOD, Result: pb.Compare_EQUAL,
				TargetUnion: &pb.Compare_ModRevision{ModRevision: stored.Kvs[0].ModRevision},
			}},
			Success: []*pb.RequestOp{{
				Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: op.Value}},
			}},
		})
		if err != nil || resp.Succeeded {
			return err
		}
	}
}
