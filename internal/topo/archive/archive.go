// Package archive is the file format of a topology export: all durable records at one revision.
// Package rebuild imports it.
//
// An archive is a JSON object with the members "format", "version", "sha256" and "topology". The
// checksum covers the value of "topology" without insignificant white space. Records keep their
// stored encoding, in base64, so fields and keys of later releases are preserved.
package archive

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
	"github.com/pelorusdb/pelorus/internal/upgrade"
)

const (
	formatName = "pelorus-topology"
	// MaxBytes limits the size of an encoded archive.
	MaxBytes = 256 << 20
)

// Archive is a consistent snapshot of the topology. It contains the users' password hashes.
type Archive struct {
	// Cluster is the ID from lineage.State.
	Cluster string        `json:"cluster"`
	At      topo.Position `json:"at"`
	TakenAt time.Time     `json:"taken_at"`
	// Records is sorted by key.
	Records []Record `json:"records"`
	// Checksum is the SHA-256 in hexadecimal. Decode sets it.
	Checksum string `json:"-"`
}

// Record is one key of the topology.
type Record struct {
	Key   string `json:"key"`
	Value []byte `json:"value"`
	// Revision is the key's modification revision.
	Revision int64 `json:"revision"`
}

type envelope struct {
	Format   string          `json:"format"`
	Version  int             `json:"version"`
	SHA256   string          `json:"sha256"`
	Topology json.RawMessage `json:"topology"`
}

// Export reads all records except leases, locks and control node registrations. It returns
// lineage.ErrSuspended if the store is known to have lost data.
func Export(ctx context.Context, store topo.Store) (*Archive, error) {
	kvs, revision, err := store.List(ctx, "")
	if err != nil {
		return nil, fmt.Errorf("export the topology: %w", err)
	}
	h, err := lineage.Parse(kvs, revision)
	if err == nil && h.Suspended() {
		err = lineage.ErrSuspended
	}
	if err != nil {
		return nil, fmt.Errorf("export the topology: %w", err)
	}
	a := &Archive{Cluster: h.Cluster, At: topo.Position{Epoch: h.Epoch, Revision: revision}, TakenAt: time.Now().UTC()}
	for _, kv := range kvs {
		if kv.Lease == 0 && topo.Classify(kv.Key) != topo.ClassTransient {
			a.Records = append(a.Records, Record{Key: kv.Key, Value: kv.Value, Revision: kv.ModRevision})
		}
	}
	return a, nil
}

// Count returns the number of records of a class.
func (a *Archive) Count(class topo.Class) (n int) {
	for _, r := range a.Records {
		if topo.Classify(r.Key) == class {
			n++
		}
	}
	return n
}

// Encode returns the contents of the archive file.
func (a *Archive) Encode() ([]byte, error) {
	data, err := json.Marshal(a)
	if err == nil {
		data, err = json.MarshalIndent(
			envelope{Format: formatName, Version: upgrade.Format, SHA256: checksum(data), Topology: data}, "", " ")
	}
	if err != nil {
		return nil, fmt.Errorf("encode the topology archive: %w", err)
	}
	return append(data, '\n'), nil
}

// Decode parses and verifies an archive file. All errors wrap topo.ErrInvalid. That for a file
// from a build with other formats also wraps errcode.OtherFormat.
func Decode(data []byte) (*Archive, error) {
	a, err := decode(data)
	if err != nil {
		return nil, fmt.Errorf("%w topology archive: %w", topo.ErrInvalid, err)
	}
	return a, nil
}

func decode(data []byte) (*Archive, error) {
	if len(data) > MaxBytes {
		return nil, fmt.Errorf("the file exceeds the limit of %d bytes", MaxBytes)
	}
	var e envelope
	if json.Unmarshal(data, &e) != nil || e.Format != formatName {
		return nil, errors.New("the file is truncated or was not written by \"pelorus cluster topo export\"")
	}
	if err := upgrade.CheckFormat("the backup or export", e.Version); err != nil {
		return nil, err
	}
	var body bytes.Buffer
	if json.Compact(&body, e.Topology) != nil || checksum(body.Bytes()) != e.SHA256 {
		return nil, errors.New("the checksum does not match, so the file is damaged; use another export")
	}
	a := &Archive{Checksum: e.SHA256}
	if err := json.Unmarshal(body.Bytes(), a); err != nil {
		return nil, err
	}
	previous := ""
	for _, r := range a.Records {
		if r.Key <= previous || topo.Classify(r.Key) == topo.ClassTransient {
			return nil, fmt.Errorf("the key %.100q is out of order or not a durable record", r.Key)
		}
		previous = r.Key
	}
	return a, nil
}

func checksum(data []byte) string {
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:])
}
