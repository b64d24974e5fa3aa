package coderegistry

import (
	"bytes"
	"compress/flate"
	"context"
	"crypto/sha256"
	"fmt"
	"io"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// The topology keeps the objects of each database's latest refusal, until an operator accepts them
// or a Pruner deletes them. So a server cannot show one text for review and have another accepted.

const (
	// maxRefusalBytes limits the compressed objects. The others are left to a later refusal.
	maxRefusalBytes = 256 << 10
	// maxNamed limits the objects that a message names.
	maxNamed = 20
	onSource = "source"
)

func refusalKey(database string) string { return databaseRange(database) + "refused" }

func digestOfRefusal(value []byte) string { return fmt.Sprintf("%.12x", sha256.Sum256(value)) }

// Refusal is the error of Vouch for code without a record. It has errcode.UnvouchedCode.
type Refusal struct {
	// Objects names the objects, and Remedy tells an operator how to go on.
	Objects, Remedy string
	database        string
}

// Error implements error.
func (r *Refusal) Error() string { return r.Unwrap().Error() }

// Unwrap returns the error with its code.
func (r *Refusal) Unwrap() error {
	return errcode.New(errcode.UnvouchedCode, r.database, r.Objects, r.Remedy)
}

// encodeRefusal stores the database's name on the servers in Databases. On the source of an
// import, onSource follows it.
func encodeRefusal(d Database, objects []*stored.Object) ([]byte, error) {
	names := []string{d.DBName}
	if d.OnSource {
		names = append(names, onSource)
	}
	plain, err := proto.Marshal(&tabletv1.ReadObjectsResponse{Objects: objects, Databases: names})
	if err != nil {
		return nil, err
	}
	// Neither a valid level nor a write to a buffer can fail.
	var packed bytes.Buffer
	w, _ := flate.NewWriter(&packed, flate.DefaultCompression)
	_, _ = w.Write(plain)
	_ = w.Close()
	return packed.Bytes(), nil
}

// refuse stores objects for Accept, and returns their *Refusal. previous is the stored refusal.
func refuse(ctx context.Context, t *topo.Topo, d Database, objects []*stored.Object, previous []byte) error {
	var names []string
	for _, o := range objects {
		names = append(names, stored.Describe(o))
	}
	refusal := &Refusal{
		Objects: prose.List(names, maxNamed), Remedy: "define the code again through a gateway", database: d.Name,
	}
	for ; len(objects) > 0; objects = objects[:len(objects)/2] {
		value, err := encodeRefusal(d, objects)
		if err != nil {
			return err
		}
		if len(value) > maxRefusalBytes {
			continue
		}
		if !bytes.Equal(value, previous) {
			if _, err := t.Txn(ctx, nil, []topo.Op{{Key: refusalKey(d.Name), Value: value}}); err != nil {
				return fmt.Errorf("store the unregistered code of database %s for review: %w", d.Name, err)
			}
		}
		refusal.Remedy = fmt.Sprintf("review the code with `pelorus schema apply %s --accept-code %s --dry-run` "+
			"and repeat that without --dry-run, or %s", d.Name, digestOfRefusal(value), refusal.Remedy)
		break
	}
	return refusal
}

// Accept returns the objects of the Refusal that has named a digest. Unless dryRun is true, it
// registers them.
func Accept(ctx context.Context, t *topo.Topo, database, digest string, dryRun bool) ([]*stored.Object, error) {
	kv, err := read(ctx, t, refusalKey(database))
	if err != nil {
		return nil, err
	}
	if kv.Value == nil || digestOfRefusal(kv.Value) != digest {
		return nil, errcode.Refused("%s is not the latest refusal of stored code in database %s; "+
			"repeat the operation that was refused", digest, database)
	}
	refused := new(tabletv1.ReadObjectsResponse)
	plain, err := io.ReadAll(flate.NewReader(bytes.NewReader(kv.Value)))
	if err == nil {
		err = proto.Unmarshal(plain, refused)
	}
	if err != nil {
		return nil, fmt.Errorf("decode the refused code of database %s: %w", database, err)
	}
	// The refusal stays, so that the command can be repeated.
	if !dryRun {
		names := append(refused.GetDatabases(), "", "")
		d := Database{Name: database, DBName: names[0], OnSource: names[1] == onSource}
		err = RegisterObjects(ctx, t, d, refused.GetObjects())
	}
	return refused.GetObjects(), err
}
