package main

import (
	"context"
	"net"
	"strconv"
	"time"

	"github.com/eclipse/paho.golang/paho"
	"github.com/eclipse/paho.golang/paho/session/state"
)

// paho5 is paho.golang, the client for MQTT 5. It needs a new client for each connection.
type paho5 struct {
	clientID string
	address  string
	session  *state.State
	client   *paho.Client
}

func newPaho5(clientID, address string) *paho5 {
	return &paho5{clientID: clientID, address: address, session: state.NewInMemory()}
}

func (p *paho5) connect() (bool, error) {
	connection, err := net.Dial("tcp", p.address)
	if err != nil {
		return false, err
	}
	client := paho.NewClient(paho.ClientConfig{Conn: connection, Session: p.session, PacketTimeout: time.Minute})
	client.AddOnPublishReceived(func(received paho.PublishReceived) (bool, error) {
		reportMessage(received.Packet.Topic, received.Packet.QoS, received.Packet.Payload)
		return true, nil
	})
	expirySeconds := uint32(3600)
	connack, err := client.Connect(context.Background(), &paho.Connect{
		ClientID:   p.clientID,
		KeepAlive:  60,
		Properties: &paho.ConnectProperties{SessionExpiryInterval: &expirySeconds},
	})
	if err != nil {
		return false, err
	}
	go func() {
		<-client.Done()
		reportDisconnect("the client has stopped")
	}()
	p.client = client
	return connack.SessionPresent, nil
}

func (p *paho5) subscribe(filter string, qos byte) error {
	subscriptions := []paho.SubscribeOptions{{Topic: filter, QoS: qos}}
	_, err := p.client.Subscribe(context.Background(), &paho.Subscribe{Subscriptions: subscriptions})
	return err
}

func (p *paho5) publish(topic string, qos byte, count int) error {
	for number := range count {
		// Acknowledgements arrive in order, so it is enough to wait for the last.
		options := paho.PublishOptions{Method: paho.PublishMethod_AsyncSend}
		if number == count-1 {
			options.Method = paho.PublishMethod_Blocking
		}
		message := &paho.Publish{Topic: topic, QoS: qos, Payload: []byte(strconv.Itoa(number))}
		if _, err := p.client.PublishWithOptions(context.Background(), message, options); err != nil {
			return err
		}
	}
	return nil
}
