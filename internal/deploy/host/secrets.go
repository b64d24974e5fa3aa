package host

import (
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/deploy/hosts"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

// The files in a role's directory, besides those of certs.Dir.
const (
	credentialsFile = "credentials.yaml"
	backupKeyFile   = "backup.key"
	accessFile      = "access.yaml"
	endpointsFile   = "etcd-endpoints"
	registryKeyFile = "registry.key"
	// shardsDir has a directory for each shard of the host's tablets, with the first two files.
	shardsDir = "shards"
)

// Errors about a host's membership.
var (
	ErrNotJoined = errors.New("this host belongs to no cluster; run `pelorus host init` or `pelorus host join`")
	ErrRemoved   = errors.New("this host was removed from its cluster; `pelorus host reset` lets it join again")
)

// CAFile returns the path of the cluster's CA certificates, which every user can read.
func (h Host) CAFile() string { return certs.Dir(h.Dir).CA() }

// BackupKeyFile returns the path of the backup key on a host of the control plane.
func (h Host) BackupKeyFile() string { return h.secret(certs.Control, backupKeyFile) }

// Config returns the configuration that the host last applied, ErrNotJoined or ErrRemoved.
func (h Host) Config() (*hostv1.Config, error) {
	text, err := os.ReadFile(h.path(configFile))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, ErrNotJoined
	case err != nil:
		return nil, err
	case h.has(removedFile):
		return nil, ErrRemoved
	}
	c := new(hostv1.Config)
	if err := proto.Unmarshal(text, c); err != nil {
		return nil, fmt.Errorf("read %s: %w", h.path(configFile), err)
	}
	return c, nil
}

// apply writes each role's files, which running processes reload. It saves c last, so that an
// interrupted call is repeated.
func (h Host) apply(c *hostv1.Config) error {
	if err := hosts.Validate(c.GetHost()); err != nil { // its roles become paths
		return err
	}
	endpoints := []byte(strings.Join(c.GetEtcdEndpoints(), "\n") + "\n")
	for _, role := range hosts.ActiveRoles(c.GetHost()) {
		cert, isIssued := c.GetCertificates()[string(role)]
		if !isIssued {
			continue // the answer to JoinHost has only that of the daemon
		}
		var err error
		write := func(path string, content []byte) {
			err = errors.Join(err, writeFile(path, content, 0o640, h.readerOf(role)))
		}
		dir := h.secrets(role)
		write(dir.Peers(), c.GetPeers())
		write(dir.CA(), c.GetTrustedCas())
		write(dir.Cert(role), cert)
		switch role {
		case certs.Gateway:
			write(h.secret(role, endpointsFile), endpoints)
			write(h.secret(role, credentialsFile), c.GetGatewayCredentials())
		case certs.Tablet:
			write(h.secret(role, endpointsFile), endpoints)
			err = errors.Join(err, h.applyShardSecrets(c.GetShardSecrets()))
		case certs.Control:
			write(h.secret(role, endpointsFile), endpoints)
			write(h.secret(role, credentialsFile), c.GetCredentials())
			write(h.secret(role, backupKeyFile), c.GetBackupKey())
			write(h.secret(role, accessFile), c.GetAccessFile())
		}
		if err != nil {
			return fmt.Errorf("write the files of role %s: %w", role, err)
		}
	}
	if err := writeFile(h.CAFile(), c.GetTrustedCas(), 0o644, nil); err != nil {
		return err
	}
	encoded, err := proto.MarshalOptions{Deterministic: true}.Marshal(c)
	if err != nil {
		return err
	}
	return writeFile(h.path(configFile), encoded, 0o600, nil)
}

// shardSecret returns the path of a file for the agents of a KEYSPACE/SHARD.
func (h Host) shardSecret(shard, file string) string {
	return filepath.Join(h.secret(certs.Tablet, shardsDir), url.PathEscape(shard), file)
}

// applyShardSecrets writes the files of the host's shards, and deletes those of all others.
func (h Host) applyShardSecrets(secrets map[string]*hostv1.ShardSecrets) error {
	root, reader := h.secret(certs.Tablet, shardsDir), h.readerOf(certs.Tablet)
	if err := makeDir(root, 0o750, reader); err != nil {
		return err
	}
	isWanted := map[string]bool{}
	for shard, files := range secrets {
		dir := h.shardSecret(shard, "")
		isWanted[filepath.Base(dir)] = true
		err := errors.Join(makeDir(dir, 0o750, reader),
			writeFile(h.shardSecret(shard, credentialsFile), files.GetCredentials(), 0o640, reader),
			writeFile(h.shardSecret(shard, backupKeyFile), files.GetBackupKey(), 0o640, reader))
		if err != nil {
			return err
		}
	}
	entries, err := os.ReadDir(root)
	for _, entry := range entries {
		if !isWanted[entry.Name()] {
			err = errors.Join(err, os.RemoveAll(filepath.Join(root, entry.Name())))
		}
	}
	return err
}

// addKeys fills in a host's public keys. It keeps the private keys of an earlier attempt, which the
// cluster may already have registered.
func (h Host) addKeys(self *hostv1.Host) error {
	self.Keys = map[string][]byte{}
	for _, role := range hosts.KeyRoles(self) {
		key, err := h.ensureKey(role)
		if err == nil {
			self.Keys[string(role)], err = x509.MarshalPKIXPublicKey(key.Public())
		}
		if err != nil {
			return fmt.Errorf("prepare the key %s: %w", h.secrets(role).Key(role), err)
		}
	}
	if !hosts.Offers(self, certs.Control) {
		return nil
	}
	path := h.secret(certs.Control, registryKeyFile)
	key, err := hosts.ReadKey(path)
	if errors.Is(err, fs.ErrNotExist) {
		if key, err = hosts.GenerateKey(); err == nil {
			err = writeFile(path, []byte(key.String()+"\n"), 0o640, h.readerOf(certs.Control))
		}
	}
	if err != nil {
		return fmt.Errorf("prepare the key %s: %w", path, err)
	}
	self.Recipient = new(key.Recipient().String())
	return nil
}

func (h Host) ensureKey(role certs.Role) (crypto.Signer, error) {
	dir := h.secrets(role)
	mode := fs.FileMode(0o750)
	if h.readerOf(role) == nil {
		mode = 0o700
	}
	if err := makeDir(string(dir), mode, h.readerOf(role)); err != nil {
		return nil, err
	}
	text, err := os.ReadFile(dir.Key(role))
	if errors.Is(err, fs.ErrNotExist) {
		if _, text, err = certs.NewKey(); err == nil {
			err = writeFile(dir.Key(role), text, 0o640, h.readerOf(role))
		}
	}
	if err != nil {
		return nil, err
	}
	if block, _ := pem.Decode(text); block != nil {
		parsed, _ := x509.ParsePKCS8PrivateKey(block.Bytes) // nil after an error
		if key, ok := parsed.(crypto.Signer); ok {
			return key, nil
		}
	}
	return nil, errors.New("the file has no private key")
}

// readRegistry returns the copy that this host's control node keeps.
func (h Host) readRegistry() (*hostv1.Registry, error) {
	key, err := hosts.ReadKey(h.secret(certs.Control, registryKeyFile))
	if err != nil {
		return nil, err
	}
	sealed, err := os.ReadFile(h.path(registryFile))
	if err != nil {
		return nil, err
	}
	return hosts.Unseal(sealed, key)
}

// installRegistry configures the host from r, and has its next control node publish r.
func (h Host) installRegistry(r *hostv1.Registry, name string) error {
	sealed, err := hosts.Seal(r)
	if err != nil {
		return err
	}
	if err := writeFile(h.path(registryFile), sealed, 0o600, h.Service); err != nil {
		return err
	}
	c, err := hosts.Configure(r, hosts.Find(r, name), nil, time.Now())
	if err != nil {
		return err
	}
	return h.apply(c)
}
