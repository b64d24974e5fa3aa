package backupkey

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"filippo.io/age"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// canRead reports whether reader decrypts what writer has encrypted for the object with a path.
func canRead(t *testing.T, writer, reader *Ring, path string) bool {
	t.Helper()
	keys, err := writer.OfObject(path)
	must(t, err)
	var sealed bytes.Buffer
	w, err := age.Encrypt(&sealed, keys.Recipient)
	must(t, err)
	must(t, w.Close())
	// An attacker tries every key that it has, whatever its scope.
	var all []age.Identity
	for scope := range reader.listed {
		keys, err := reader.of(scope)
		must(t, err)
		all = append(all, keys.Identities...)
	}
	if own, err := reader.OfObject(path); !errors.Is(err, ErrMissing) {
		all = append(all, own.Identities...)
	}
	_, err = age.Decrypt(&sealed, all...)
	return err == nil
}

func TestShardReadsOnlyItsOwnRows(t *testing.T) {
	//lint:ignore SA1019 users can supply keys of the classic type
	classic, err := age.GenerateX25519Identity()
	must(t, err)
	hybrid, err := age.GenerateHybridIdentity()
	must(t, err)
	for _, identity := range []fmt.Stringer{classic, hybrid} {
		cluster, err := Parse([]byte("# a comment\n" + identity.String()))
		must(t, err)
		text, err := cluster.ForShards("shop/-80")
		must(t, err)
		shard, err := Parse(text)
		must(t, err)
		for path, want := range map[string]bool{
			"repository": true, "c/idle": true, "c/horizons/shop": true, "c/summaries/backups/shop": true,
			"c/backups/shop/b1/manifest": true, "c/backups/shop/b1/-80@7/base": true, "c/logs/shop/-80@7/1": true,
			"c/packs/shop/-80@7/1.streams/0": true,

			"c/backups/shop/b1/80-@7/base": false, "c/logs/shop/80-@7/1": false, "c/packs/wiki/-80@7/1": false,
			"c/topology/1": false, "c/summaries/layouts": false, "merged-binlogs/u/chunks/1": false,
		} {
			if got := canRead(t, cluster, shard, path); got != want {
				t.Errorf("the shard can read %s: %t, want %t", path, got, want)
			}
			if want && !canRead(t, shard, cluster, path) {
				t.Errorf("the cluster's key cannot read the shard's %s", path)
			}
		}
		if _, err := ForShards(text, "shop/80-"); !errors.Is(err, ErrMissing) {
			t.Errorf("deriving another shard's key from a shard's file: %v", err)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte("# scope: shop/-80\nAGE-SECRET-KEY-1\n"), "c/logs/shop/-80@7/1")
	identity, err := age.GenerateHybridIdentity()
	must(f, err)
	f.Add([]byte(identity.String()), "c/backups/a")
	f.Fuzz(func(t *testing.T, text []byte, path string) {
		ring, err := Parse(text)
		if err != nil {
			return
		}
		if _, err := ring.OfObject(path); err != nil && !errors.Is(err, ErrMissing) {
			t.Errorf("a derived key is invalid: %v", err)
		}
	})
}
