package certs

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"
)

// issued is a certificate in a directory.
type issued struct {
	dir  Dir
	cert *x509.Certificate
	id   Identity
}

// list returns the certificates in dirs. Each must be signed by a trusted CA. Otherwise a host that
// can write to a directory could have any identity signed at the next rotation.
func (a Authority) list(dirs []Dir) ([]issued, error) {
	trusted, err := Read(Dir(a).CA())
	if err != nil {
		return nil, err
	}
	var all []issued
	for _, dir := range dirs {
		before := len(all)
		for _, role := range Roles() {
			if _, err := os.Stat(dir.Cert(role)); errors.Is(err, fs.ErrNotExist) {
				continue
			}
			// Certificates are public, so only the key shows that the directory holds the identity.
			pair, err := tls.LoadX509KeyPair(dir.Cert(role), dir.Key(role))
			if err != nil {
				return nil, fmt.Errorf("%s: %w; replace it with `pelorus security certs issue`", dir.Cert(role), err)
			}
			signed := func(ca *x509.Certificate) bool { return pair.Leaf.CheckSignatureFrom(ca) == nil }
			id, err := IdentityOf(pair.Leaf)
			if err != nil || id.Role != role || !slices.ContainsFunc(trusted, signed) {
				return nil,
					fmt.Errorf("%s is not a %s certificate of the CA in %s; replace it with `pelorus security certs "+
						"issue`",
						dir.Cert(role), role, a)
			}
			all = append(all, issued{dir, pair.Leaf, id})
		}
		if len(all) == before {
			return nil, fmt.Errorf("%s contains no certificate; create one with `pelorus security certs issue`", dir)
		}
	}
	return all, nil
}

// Renew replaces every key and certificate in dirs, keeping identities, hosts and shards.
func (a Authority) Renew(validity time.Duration, dirs ...Dir) error {
	all, err := a.list(dirs)
	for _, old := range all {
		if err == nil {
			err = a.Issue(old.dir, Request{
				Identity: old.id, Hosts: Hosts(old.cert), Shards: ShardsOf(old.cert), Validity: validity,
			})
		}
	}
	return err
}

// AddCA is the first step of a CA rotation. It creates the next CA and makes dirs trust it. Like
// the other steps, it can be repeated with more directories.
func (a Authority) AddCA(dirs ...Dir) error {
	if _, err := a.list(dirs); err != nil {
		return err
	}
	trusted, err := Read(Dir(a).CA())
	if err != nil {
		return err
	}
	next, err := ensureCA(a.next())
	if err != nil {
		return err
	}
	if err := WriteFile(Dir(a).CA(), Encode(append(slices.DeleteFunc(trusted, next.Equal), next)...),
		0o644); err != nil {
		return err
	}
	return a.distribute(dirs...)
}

// SwitchCA is the second step. It signs with the next CA from now on and renews dirs.
func (a Authority) SwitchCA(validity time.Duration, dirs ...Dir) error {
	next, err := Read(a.next())
	if errors.Is(err, fs.ErrNotExist) {
		if trusted, _ := Read(Dir(a).CA()); len(trusted) > 1 {
			return a.Renew(validity, dirs...)
		}
		return errors.New("there is no new CA; run the step add first")
	}
	if err != nil {
		return err
	}
	for _, dir := range dirs {
		if trusted, _ := Read(dir.CA()); !slices.ContainsFunc(trusted, next[0].Equal) {
			return fmt.Errorf("%s does not trust the new CA; run the step add for it first", dir)
		}
	}
	if err := os.Rename(a.next(), a.current()); err != nil {
		return err
	}
	return a.Renew(validity, dirs...)
}

// RetireCA is the last step. It makes dirs trust only the signing CA.
func (a Authority) RetireCA(dirs ...Dir) error {
	if _, err := os.Stat(a.next()); err == nil {
		return errors.New("the new CA is not in use yet; run the step switch first")
	}
	ca, err := a.signer()
	if err != nil {
		return err
	}
	all, err := a.list(dirs)
	if err != nil {
		return err
	}
	for _, c := range all {
		if c.cert.CheckSignatureFrom(ca.Leaf) != nil {
			return fmt.Errorf("%s is signed by the old CA; run the step switch for it first", c.dir.Cert(c.id.Role))
		}
	}
	if err := WriteFile(Dir(a).CA(), Encode(ca.Leaf), 0o644); err != nil {
		return err
	}
	return a.distribute(dirs...)
}
