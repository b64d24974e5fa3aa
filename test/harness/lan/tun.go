package lan

import (
	"errors"
	"fmt"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"
)

const tunDevice = "/dev/net/tun"

// openTun creates a TUN device with the given address in the current thread's network namespace. It
// returns the file that carries the device's packets.
func openTun(addr netip.Addr) (*os.File, error) {
	fd, err := unix.Open(tunDevice, unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", tunDevice, err)
	}
	if err := setUp(fd, addr); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	// NewFile must come after setUp: it registers fd with the poller, and an unnamed TUN device is
	// not pollable.
	return os.NewFile(uintptr(fd), tunDevice), nil
}

// setUp names the TUN device, sets its address and MTU, and brings up both it and the loopback
// device.
func setUp(fd int, addr netip.Addr) error {
	dev, err := unix.NewIfreq("eth0")
	if err != nil {
		return err
	}
	dev.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, dev); err != nil {
		return fmt.Errorf("create a TUN device: %w", err)
	}
	return configure([]setting{
		{"lo", "bring up", unix.SIOCSIFFLAGS, setUpFlags},
		{"eth0", "set the address of", unix.SIOCSIFADDR,
			func(r *unix.Ifreq) error { return r.SetInet4Addr(addr.AsSlice()) }},
		{"eth0", "set the netmask of", unix.SIOCSIFNETMASK,
			func(r *unix.Ifreq) error { return r.SetInet4Addr([]byte{255, 255, 255, 0}) }},
		{"eth0", "set the MTU of", unix.SIOCSIFMTU, func(r *unix.Ifreq) error { r.SetUint32(mtu); return nil }},
		{"eth0", "bring up", unix.SIOCSIFFLAGS, setUpFlags},
	})
}

// addLoopbackAddr brings up the loopback device of the current network namespace and adds a host's
// address to it.
func addLoopbackAddr(octet byte) error {
	return configure([]setting{
		{"lo", "bring up", unix.SIOCSIFFLAGS, setUpFlags},
		{fmt.Sprintf("lo:%d", octet), "set the address of", unix.SIOCSIFADDR,
			func(r *unix.Ifreq) error { return r.SetInet4Addr(address(octet).AsSlice()) }},
		{fmt.Sprintf("lo:%d", octet), "set the netmask of", unix.SIOCSIFNETMASK,
			func(r *unix.Ifreq) error { return r.SetInet4Addr([]byte{255, 255, 255, 255}) }},
	})
}

// setting is an ioctl on a network device.
type setting struct {
	device, what string
	request      uint
	value        func(*unix.Ifreq) error
}

func configure(settings []setting) error {
	sock, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("create a socket: %w", err)
	}
	defer unix.Close(sock)
	for _, s := range settings {
		r, err := unix.NewIfreq(s.device)
		if err == nil {
			err = s.value(r)
		}
		if err == nil {
			err = unix.IoctlIfreq(sock, s.request, r)
		}
		if err != nil {
			return fmt.Errorf("%s the device %s: %w", s.what, s.device, err)
		}
	}
	return nil
}

func setUpFlags(r *unix.Ifreq) error {
	r.SetUint16(unix.IFF_UP | unix.IFF_RUNNING)
	return nil
}
