package main

import (
	"strconv"

	mqtt "github.com/eclipse/paho.mqtt.golang"
)

// paho3 is paho.mqtt.golang, the client for MQTT 3.1.1.
type paho3 struct {
	client mqtt.Client
}

func newPaho3(clientID, address string) *paho3 {
	options := mqtt.NewClientOptions().AddBroker("tcp://" + address).SetClientID(clientID)
	options.SetProtocolVersion(4).SetCleanSession(false).SetAutoReconnect(false)
	options.SetDefaultPublishHandler(func(_ mqtt.Client, message mqtt.Message) {
		reportMessage(message.Topic(), message.Qos(), message.Payload())
	})
	options.SetConnectionLostHandler(func(_ mqtt.Client, err error) { reportDisconnect(err) })
	return &paho3{client: mqtt.NewClient(options)}
}

func wait(token mqtt.Token) error {
	token.Wait()
	return token.Error()
}

func (p *paho3) connect() (bool, error) {
	token := p.client.Connect().(*mqtt.ConnectToken)
	err := wait(token)
	return token.SessionPresent(), err
}

func (p *paho3) subscribe(filter string, qos byte) error {
	return wait(p.client.Subscribe(filter, qos, nil))
}

func (p *paho3) publish(topic string, qos byte, count int) error {
	tokens := make([]mqtt.Token, count)
	for number := range tokens {
		tokens[number] = p.client.Publish(topic, qos, false, strconv.Itoa(number))
	}
	for _, token := range tokens {
		if err := wait(token); err != nil {
			return err
		}
	}
	return nil
}
