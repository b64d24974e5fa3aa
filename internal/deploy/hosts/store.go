package hosts

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"filippo.io/age"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// These keys are outside the topology, so that no export has them and no import replaces them.
	registryKey   = topo.MetaPrefix + "hosts/registry"
	appliedPrefix = topo.MetaPrefix + "hosts/applied/"

	// refreshInterval is how soon a control node notices that etcd has lost the registry.
	refreshInterval = 10 * time.Second
	maxConflicts    = 20
)

// The keys of the registry have age's classic type. A file cannot have recipients of both that and
// the post-quantum type, so all control hosts would have to change their keys at once.

// GenerateKey returns a new key with which a control host can read the registry.
func GenerateKey() (*age.X25519Identity, error) {
	//lint:ignore SA1019 see the comment above
	return age.GenerateX25519Identity()
}

func parseRecipient(text string) (age.Recipient, error) {
	//lint:ignore SA1019 see the comment above GenerateKey
	return age.ParseX25519Recipient(text)
}

// Seal encrypts a registry for the hosts that have a seat.
func Seal(r *hostv1.Registry) ([]byte, error) {
	var recipients []age.Recipient
	for _, h := range seated(r, hostv1.Seat_SEAT_CONTROL) {
		recipient, err := parseRecipient(h.GetRecipient())
		if err != nil {
			return nil, err
		}
		recipients = append(recipients, recipient)
	}
	plain, err := proto.Marshal(r)
	if err != nil {
		return nil, err
	}
	var sealed bytes.Buffer
	w, err := age.Encrypt(&sealed, recipients...)
	if err != nil {
		return nil, err
	}
	_, err = w.Write(plain)
	err = errors.Join(err, w.Close())
	return sealed.Bytes(), err
}

// Unseal decrypts the result of Seal.
func Unseal(sealed []byte, key *age.X25519Identity) (*hostv1.Registry, error) {
	var plain []byte
	reader, err := age.Decrypt(bytes.NewReader(sealed), key)
	if err == nil {
		plain, err = io.ReadAll(reader)
	}
	if err != nil {
		return nil, fmt.Errorf("decrypt the registry of hosts: %w", err)
	}
	r := new(hostv1.Registry)
	return r, proto.Unmarshal(plain, r)
}

// ReadKey reads a host's key for the registry.
func ReadKey(path string) (*age.X25519Identity, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return age.ParseX25519Identity(strings.TrimSpace(string(text)))
}

// Store keeps the registry in etcd, and a copy of it in a file. It puts the copy back if etcd has
// an older one, so that a restored snapshot cannot readmit a host. It is safe for concurrent use.
type Store struct {
	etcd topo.Store
	path string
	key  *age.X25519Identity
	log  *slog.Logger

	mu     sync.Mutex
	latest version
}

// version is one generation of the registry. It is immutable.
type version struct {
	registry *hostv1.Registry // nil before the first read
	sealed   []byte
	// superseded is closed when there is a newer one.
	superseded chan struct{}
}

// OpenStore reads the copy at path, which need not exist.
func OpenStore(etcd topo.Store, path, keyFile string, log *slog.Logger) (*Store, error) {
	key, err := ReadKey(keyFile)
	if err != nil {
		return nil, fmt.Errorf("read the key for the registry of hosts: %w", err)
	}
	s := &Store{etcd: etcd, path: path, key: key, log: log, latest: version{superseded: make(chan struct{})}}
	sealed, err := os.ReadFile(path)
	if err == nil {
		_, err = s.observe(sealed)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		log.Warn("the copy of the registry of hosts is unusable, and will be replaced from etcd", obs.Err(err))
	}
	return s, nil
}

func (s *Store) cached() version {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.latest
}

// observe decrypts a registry, and keeps it unless a newer one is known.
func (s *Store) observe(sealed []byte) (*hostv1.Registry, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if bytes.Equal(sealed, s.latest.sealed) {
		return s.latest.registry, nil
	}
	r, err := Unseal(sealed, s.key)
	if err != nil || r.GetGeneration() < s.latest.registry.GetGeneration() {
		return r, err
	}
	close(s.latest.superseded)
	s.latest = version{registry: r, sealed: sealed, superseded: make(chan struct{})}
	if err := atomicfile.Write(s.path, sealed, 0o600); err != nil {
		// A full disk must not keep the node from learning of a removal.
		s.log.Warn("cannot save the copy of the registry of hosts", obs.Err(err))
	}
	return r, nil
}

// load returns the current registry, which the caller must not change, and its revision in etcd.
func (s *Store) load(ctx context.Context) (*hostv1.Registry, int64, error) {
	for range maxConflicts {
		known := s.cached() // before the read, so that a concurrent change is not taken for a loss
		var stored *hostv1.Registry
		kv, err := s.etcd.Get(ctx, registryKey)
		if err == nil {
			stored, err = s.observe(kv.Value)
		}
		if err != nil && !errors.Is(err, topo.ErrNotFound) {
			return nil, 0, err
		}
		if stored == nil && known.registry == nil {
			return nil, 0, errors.New("neither etcd nor this control node has the registry of hosts")
		}
		if stored.GetGeneration() >= known.registry.GetGeneration() {
			return stored, kv.ModRevision, nil
		}
		if err := s.put(ctx, known.sealed, kv.ModRevision); err != nil && !errors.Is(err, topo.ErrConflict) {
			return nil, 0, err
		}
	}
	return nil, 0, fmt.Errorf("restore the registry of hosts: %w", topo.ErrConflict)
}

func (s *Store) put(ctx context.Context, sealed []byte, revision int64) error {
	_, err := s.etcd.Txn(ctx,
		[]topo.Cmp{{Key: registryKey, Revision: revision}}, []topo.Op{{Key: registryKey, Value: sealed}})
	return err
}

// update changes the registry and returns the result. It may call edit several times.
func (s *Store) update(ctx context.Context, edit func(*hostv1.Registry) error) (*hostv1.Registry, error) {
	for attempt := range maxConflicts {
		before, revision, err := s.load(ctx)
		if err != nil {
			return nil, err
		}
		after := proto.CloneOf(before)
		if err := edit(after); err != nil || proto.Equal(before, after) {
			return before, err
		}
		after.Generation = new(before.GetGeneration() + 1)
		sealed, err := Seal(after)
		if err == nil {
			err = s.put(ctx, sealed, revision)
		}
		if err == nil {
			return s.observe(sealed)
		}
		if !errors.Is(err, topo.ErrConflict) {
			return nil, err
		}
		backoff := retry.Backoff{Min: 5 * time.Millisecond, Max: time.Second}
		_ = retry.Sleep(ctx, backoff.Delay(attempt+1)) // load reports the end of ctx
	}
	return nil, fmt.Errorf("change the registry of hosts: %w", topo.ErrConflict)
}

// follow keeps the cache and the copy current until ctx is done.
func (s *Store) follow(ctx context.Context) {
	for ctx.Err() == nil {
		if err := s.awaitChange(ctx); err != nil {
			s.log.DebugContext(ctx, "cannot read the registry of hosts", obs.Err(err)) // calls report it
			_ = retry.Sleep(ctx, time.Second)                                          // the loop checks ctx
		}
	}
}

func (s *Store) awaitChange(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, refreshInterval)
	defer cancel()
	// The registry's own revision may be compacted. This empty range yields the current one.
	_, revision, err := s.etcd.List(ctx, registryKey+"/")
	if err != nil {
		return err
	}
	if _, _, err := s.load(ctx); err != nil {
		return err
	}
	changes, err := s.etcd.Watch(ctx, registryKey, revision)
	if err != nil {
		return err
	}
	if _, isOpen := <-changes; !isOpen && ctx.Err() == nil {
		return errors.New("the watch was lost")
	}
	return nil
}

// setApplied records the generation that a host has written to its files.
func (s *Store) setApplied(ctx context.Context, name string, generation uint64) error {
	op := topo.Op{Key: appliedPrefix + name, Value: strconv.AppendUint(nil, generation, 10)}
	kv, err := s.etcd.Get(ctx, op.Key)
	isOutdated := err == nil && !bytes.Equal(kv.Value, op.Value)
	if isOutdated || errors.Is(err, topo.ErrNotFound) {
		_, err = s.etcd.Txn(ctx, nil, []topo.Op{op})
	}
	return err
}

// behind returns the names of those hosts that are not known to have applied a generation.
func (s *Store) behind(ctx context.Context, hosts []*hostv1.Host, generation uint64) ([]string, error) {
	kvs, _, err := s.etcd.List(ctx, appliedPrefix)
	if err != nil {
		return nil, err
	}
	isCurrent := map[string]bool{}
	for _, kv := range kvs {
		applied, err := strconv.ParseUint(string(kv.Value), 10, 64)
		isCurrent[strings.TrimPrefix(kv.Key, appliedPrefix)] = err == nil && applied >= generation
	}
	var names []string
	for _, h := range hosts {
		if !isCurrent[h.GetName()] {
			names = append(names, h.GetName())
		}
	}
	return names, nil
}
